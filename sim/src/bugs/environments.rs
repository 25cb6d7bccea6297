//! Changes to the simulated environment that some injected bugs consist of or need.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_env::task::spawn_unwatched;

use crate::cluster::world::World;

/// When disks start to ignore syncs. If they did so from the start, nodes would restart without any log, which they
/// detect by themselves.
const LIES_AFTER: Duration = Duration::from_secs(5);

/// Disks acknowledge syncs without persisting anything.
pub fn lying_disks(world: &mut World) {
    let disks: Vec<_> = world.machines.iter().map(|machine| machine.disk.clone()).collect();
    spawn_unwatched(async move {
        tokio::time::sleep(LIES_AFTER).await;
        disks.iter().for_each(|disk| disk.set_lying(true));
    });
}

/// Like [`lying_disks`], but a power loss discards the same data on every disk, so no node can detect another's loss.
pub fn forgetful_disks(world: &mut World) {
    let disks: Vec<_> = world.machines.iter().map(|machine| machine.disk.clone()).collect();
    spawn_unwatched(async move {
        tokio::time::sleep(LIES_AFTER).await;
        disks.iter().for_each(|disk| disk.set_forgetful());
    });
}

/// The first machine's wall clock is an hour ahead from the start. The TTL workload reads from that machine's zone.
pub fn wrong_wall_clock(world: &mut World) {
    world.machines[0].clock().jump_wall(3_600_000_000);
}

/// The network sometimes delivers a node's previous append in place of its current one. The sender then takes the
/// response for that of the current append.
pub fn replaying_network(world: &mut World) {
    let mut count = 0u64;
    let mut earlier: BTreeMap<(String, String), bytes::Bytes> = BTreeMap::new();
    world.net.set_tamper(Box::new(move |from, to, bytes| {
        if !(from.starts_with('n') && to.starts_with('n') && bytes.len() > 400) {
            return bytes;
        }
        count += 1;
        let before = earlier.insert((from.to_owned(), to.to_owned()), bytes.clone());
        before.filter(|_| count.is_multiple_of(40)).unwrap_or(bytes)
    }));
}

/// The network changes values in responses to clients without failing the checksum.
pub fn altering_network(world: &mut World) {
    world.net.set_tamper(Box::new(|from, to, bytes| match from.starts_with('n') && to.starts_with('c') {
        true => alter_value(bytes),
        false => bytes,
    }));
}

/// Replaces the first "value 1" in a frame with "value 2" and recomputes the checksum.
fn alter_value(bytes: bytes::Bytes) -> bytes::Bytes {
    use stoa_protocol::frame::{decode_frame, encode_frame};
    let Ok((header, body)) = decode_frame(&bytes) else { return bytes };
    let mut body = body.to_vec();
    let Some(at) = body.windows(7).position(|window| window == b"value 1") else { return bytes };
    body[at + 6] = b'2';
    encode_frame(&header, &body)
}
