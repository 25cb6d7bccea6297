//! Loading files, and dumping rows to them.

mod dump;
mod options;

mod slow {
    mod load_s3;
    mod real_writers;
}
