//! What every implementation must do.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::process::Command;

use rustix::fs::OFlags;
use rustix::io::FdFlags;
use rustix::net::{AddressFamily, SocketType, sockopt};

use super::*;

#[test]
fn a_socket_does_not_block_and_is_not_inherited() {
    let socket = socket(AddressFamily::INET, SocketType::STREAM).unwrap();
    assert!(rustix::fs::fcntl_getfl(&socket).unwrap().contains(OFlags::NONBLOCK));
    assert!(rustix::io::fcntl_getfd(&socket).unwrap().contains(FdFlags::CLOEXEC));
}

#[test]
fn buffers_grow_even_if_the_request_is_above_the_limit() {
    let socket = socket(AddressFamily::INET, SocketType::DGRAM).unwrap();
    let sizes = || [sockopt::socket_recv_buffer_size, sockopt::socket_send_buffer_size].map(|of| of(&socket).unwrap());
    let before = sizes();
    enlarge_buffers(&socket, 256 << 20);
    assert!(sizes()[0] > before[0] && sizes()[1] > before[1], "from {before:?} to {:?}", sizes());
}

#[test]
fn a_soft_limit_of_256_open_files_is_raised() {
    const IS_CHILD: &str = "STOA_TEST_FEW_FILES";
    if std::env::var_os(IS_CHILD).is_some() {
        assert!(raise_open_files_limit().is_none_or(|limit| limit > 300));
        let files: Result<Vec<_>, _> = (0..300).map(|_| std::fs::File::open("/dev/null")).collect();
        return println!("opened {}", files.unwrap().len());
    }
    let mut child = Command::new("sh");
    child.args(["-c", "ulimit -Sn 256 && exec \"$@\"", "sh"]).arg(std::env::current_exe().unwrap());
    let output = child.args(["--nocapture", "a_soft_limit_of_256"]).env(IS_CHILD, "1").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("opened 300"), "{output:?}");
}

#[test]
fn a_claimed_port_can_be_bound_but_not_claimed_again() {
    let bind = |port| UdpSocket::bind((Ipv4Addr::LOCALHOST, port));
    let (port, _claim) = (9_000..10_000)
        .find_map(|port| Some((port, bind(port).map(drop).and_then(|()| claim_port(port)).ok()?)))
        .unwrap();
    assert_eq!(claim_port(port).unwrap_err().kind(), ErrorKind::AddrInUse);
    // A child process that another test is starting can have a copy of the first socket for a moment.
    assert!((0..1_000_000).any(|_| bind(port).is_ok()));
}

#[test]
fn a_listener_on_all_addresses_keeps_its_loopback_port() {
    let other = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    let addr = (Ipv4Addr::LOCALHOST, other.local_addr().unwrap().port()).into();
    assert_eq!(check_no_listener(addr).is_err(), IS_PORTABLE);
    let bound = check_no_listener(addr).and_then(|()| TcpListener::bind(addr));
    assert_eq!(bound.unwrap_err().kind(), ErrorKind::AddrInUse);
    check_no_listener((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
}

#[test]
fn written_memory_counts_as_used_and_fits_the_machine() {
    let written = std::hint::black_box(vec![1_u8; 32 << 20]);
    let (usage, available) = (memory_usage().unwrap(), available_memory().unwrap());
    assert!((written.len() as u64..available).contains(&usage.own), "{usage:?} of {available}");
}

#[test]
fn the_machine_has_a_name_and_a_boot_id() {
    let expected = Command::new("uname").arg("-n").output().unwrap().stdout;
    assert_eq!(host_name(), String::from_utf8_lossy(&expected).trim());
    assert_eq!(boot_id().unwrap().chars().filter(char::is_ascii_hexdigit).count(), 32);
}
