//! For a task that does the work of many others in one go: a sync of the log, a message, a write to a socket.
//!
//! Each go costs the same whatever is in it, and on a busy core the next pieces of work are a few tasks away. So it lets those run first. It waits
//! for no timer: with nothing else to run it goes on at once.

/// Turns that others get before one go. An append passes so many tasks on its way from a socket to the log.
const TURNS_MAX: usize = 4;
/// With so many pieces a go costs little for each, and turns are long.
const ENOUGH: usize = 64;

/// Remembers whether work has come in company of late.
#[derive(Debug, Default)]
pub struct Gatherer {
    is_busy: bool,
}

impl Gatherer {
    /// Lets other tasks run, and sockets be read, for as long as the pieces that `count` tells of become more. A turn costs a system call, so
    /// there is none if the last go was for one piece alone.
    pub async fn gather(&mut self, mut count: impl FnMut() -> usize) {
        let mut pieces = count();
        if pieces == 0 {
            return;
        }
        for _ in 0..TURNS_MAX {
            if !self.is_busy || pieces >= ENOUGH {
                break;
            }
            tokio::task::yield_now().await;
            let before = std::mem::replace(&mut pieces, count());
            if pieces <= before {
                break;
            }
        }
        self.is_busy = pieces > 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The turns that others get, if the pieces are so many at each look.
    async fn turns(gatherer: &mut Gatherer, pieces: &[usize]) -> usize {
        let mut left = pieces.iter();
        gatherer.gather(|| *left.next().expect("it looks too often")).await;
        pieces.len() - left.len() - 1
    }

    #[tokio::test]
    async fn others_get_a_few_turns_while_they_bring_more_and_none_after_a_lone_piece() {
        let gatherer = &mut Gatherer::default();
        assert_eq!(turns(gatherer, &[2, 3]).await, 0);
        assert_eq!(turns(gatherer, &[0, 1]).await, 0);
        assert_eq!(turns(gatherer, &[1, 2, 2, 3]).await, 2);
        assert_eq!(turns(gatherer, &[1, 2, 3, 4, 5, 6]).await, 4);
        assert_eq!(turns(gatherer, &[1, 64, 65]).await, 1);
        assert_eq!(turns(gatherer, &[1, 1, 2]).await, 1);
        assert_eq!(turns(gatherer, &[1, 2]).await, 0);
    }
}
