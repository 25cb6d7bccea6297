//! A schema registry on loopback that replays the responses of a real one.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex, MutexGuard};

use rustls::{ServerConfig, ServerConnection, StreamOwned};
use stoa_protocol::FeatureGroup;
use stoa_protocol::source::SourceDefinition;
use stoa_records::Registry;

use crate::support::{FIXTURES, Reader};

const BASE: &str = "/apis/ccompat/v6";

#[derive(Default)]
pub struct State {
    /// The status and body of every response. Status 0 closes the connection.
    pub forced: Option<(u16, String)>,
    /// More responses, by path and query.
    pub responses: HashMap<&'static str, String>,
    pub has_key_subject: bool,
    /// The head of each request.
    pub requests: Vec<String>,
}

pub struct Mock {
    pub url: String,
    state: Arc<Mutex<State>>,
}

impl Mock {
    pub fn start() -> Self {
        Self::with_tls(None)
    }

    pub fn with_tls(tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http{}://{}{BASE}", if tls.is_some() { "s" } else { "" }, listener.local_addr().unwrap());
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                match tls.clone() {
                    Some(tls) => serve(StreamOwned::new(ServerConnection::new(tls).unwrap(), stream), &shared),
                    None => serve(stream, &shared),
                }
            }
        });
        Self { url, state }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn reader(&self, source: &SourceDefinition, group: FeatureGroup) -> Reader {
        Reader::with_registry(source, group, Some(Arc::new(Registry::new(&self.url, &[]).unwrap())))
    }
}

fn serve(mut stream: impl Read + Write, state: &Mutex<State>) {
    let head: Vec<_> =
        BufReader::new(&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else { return };
    let mut state = state.lock().unwrap();
    state.requests.push(head.join("\n"));
    // In these tests, a GUID is a schema ID with leading zeros.
    let path = path.replace("guids/00000000-0000-0000-0000-00000000000", "ids/");
    let (status, body) = state.forced.clone().unwrap_or_else(|| match path.strip_prefix(BASE) {
        Some("/subjects/prices-key/versions") if state.has_key_subject => (200, "[1]".to_owned()),
        Some(path) if state.responses.contains_key(path) => (200, state.responses[path].clone()),
        Some(path) => match FIXTURES[0]["responses"].get(path.split("?subject=").next().unwrap()) {
            Some(response) => (200, response.to_string()),
            None => (404, r#"{"message":"No content was found.","error_code":40403}"#.to_owned()),
        },
        None => (404, r#"{"message":"Could not find resource","error_code":404}"#.to_owned()),
    });
    if status != 0 {
        _ = write!(stream, "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    }
}
