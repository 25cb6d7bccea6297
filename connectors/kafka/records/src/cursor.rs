//! Reads the zigzag integers of Avro and of the registry's Protobuf framing.

const END: &str = "unexpected end";

/// The bytes that remain to be read.
#[derive(Debug, Clone, Copy)]
pub struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], &'static str> {
        self.0.split_off(..count).ok_or(END)
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], &'static str> {
        let (first, rest) = self.0.split_first_chunk().ok_or(END)?;
        self.0 = rest;
        Ok(*first)
    }

    #[inline]
    pub fn zigzag(&mut self) -> Result<i64, &'static str> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 && (shift < 63 || byte <= 1) {
                return Ok((value >> 1) as i64 ^ -((value & 1) as i64));
            }
        }
        Err("an integer of more than 64 bits")
    }

    /// Reads length-prefixed bytes.
    #[inline]
    pub fn sized(&mut self) -> Result<&'a [u8], &'static str> {
        let length = self.zigzag()?.try_into().map_err(|_| "a negative length")?;
        self.take(length)
    }

    /// The number of items in the next block of an Avro array or map. A negative one is followed by the block's size.
    pub fn block_count(&mut self) -> Result<u64, &'static str> {
        let count = self.zigzag()?;
        if count < 0 {
            self.zigzag()?;
        }
        Ok(count.unsigned_abs())
    }
}
