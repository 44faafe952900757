//! A mock Kafka broker with the topic `keys`. It speaks `ApiVersions` 3, `Metadata` 1 and `Produce` 3.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const TOPIC: &str = "keys";
const PRODUCE: i16 = 0;
const METADATA: i16 = 3;
const API_VERSIONS: i16 = 18;
const MESSAGE_TOO_LARGE: i16 = 10;
/// The size of a record batch before its number of records.
const BATCH_HEADER_BYTES: usize = 57;

/// What the broker does instead of appending a batch.
pub(super) enum Fault {
    Error(i16),
    /// The connection stays open, but never gets a response again.
    Silence,
}

#[derive(Default)]
pub(super) struct Topic {
    pub(super) partitions: i32,
    pub(super) max_message_bytes: Option<usize>,
    /// The faults for the next batches.
    pub(super) faults: VecDeque<Fault>,
    /// The key and the value of each record, in order of arrival.
    pub(super) records: Vec<(String, Option<String>)>,
}

pub(super) struct Broker {
    pub(super) address: SocketAddr,
    pub(super) topic: Mutex<Topic>,
}

impl Broker {
    pub(super) async fn start(partitions: i32) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let topic = Mutex::new(Topic { partitions, ..Topic::default() });
        let broker = Arc::new(Self { address: listener.local_addr().unwrap(), topic });
        let serving = broker.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(stream));
            }
        });
        broker
    }

    async fn serve(self: Arc<Self>, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let mut request = vec![0; stream.read_u32().await? as usize];
            stream.read_exact(&mut request).await?;

            let Some(response) = self.respond(&request) else { return std::future::pending().await };
            let size = u32::try_from(response.len()).unwrap().to_be_bytes();
            stream.write_all(&[&size[..], &response].concat()).await?;
        }
    }

    fn respond(&self, mut request: &[u8]) -> Option<Vec<u8>> {
        let (api, _version, correlation_id) = (request.get_i16(), request.get_i16(), request.get_i32());
        skip_string(&mut request); // client id

        let mut out = correlation_id.to_be_bytes().to_vec();
        match api {
            API_VERSIONS => put_versions(&mut out),
            METADATA => self.put_metadata(&mut out),
            PRODUCE => self.produce(request, &mut out)?,
            _ => panic!("unexpected API {api}"),
        }
        Some(out)
    }

    fn put_metadata(&self, out: &mut Vec<u8>) {
        put_numbers(out, &[1, 0]); // one broker, and its id
        put_string(out, "127.0.0.1");
        out.put_i32(self.address.port().into());
        put_string(out, ""); // rack
        put_numbers(out, &[0, 1]); // the controller, and one topic

        let partitions = self.topic.lock().partitions;
        out.put_i16(0); // error
        put_string(out, TOPIC);
        out.put_u8(0); // not internal
        out.put_i32(partitions);
        for partition in 0..partitions {
            out.put_i16(0); // error
            put_numbers(out, &[partition, 0, 1, 0, 1, 0]); // broker 0 is leader, only replica, and in sync
        }
    }

    fn produce(&self, mut request: &[u8], out: &mut Vec<u8>) -> Option<()> {
        skip_string(&mut request); // transactional id
        assert_eq!(request.get_i16(), -1, "all in-sync replicas must acknowledge");
        request.advance(8); // timeout, and one topic
        skip_string(&mut request);
        let (_one, partition, _size) = (request.get_i32(), request.get_i32(), request.get_i32());
        let error = self.topic.lock().append(request)?;

        out.put_i32(1);
        put_string(out, TOPIC);
        put_numbers(out, &[1, partition]);
        out.put_i16(error);
        out.put_bytes(0, 20); // offset, append time and throttle time
        Some(())
    }
}

impl Topic {
    /// Returns the error code of the response, if there is a response.
    fn append(&mut self, mut batch: &[u8]) -> Option<i16> {
        match self.faults.pop_front() {
            Some(Fault::Silence) => return None,
            Some(Fault::Error(code)) => return Some(code),
            None if self.max_message_bytes.is_some_and(|max| batch.len() > max) => {
                return Some(MESSAGE_TOO_LARGE);
            }
            None => batch.advance(BATCH_HEADER_BYTES),
        }

        for _ in 0..batch.get_i32() {
            let mut record = get_bytes(&mut batch).unwrap();
            record.advance(1); // attributes
            let _deltas = (get_varint(&mut record), get_varint(&mut record));
            let mut text = || get_bytes(&mut record).map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
            self.records.push((text().unwrap(), text()));
        }
        Some(0)
    }
}

fn put_versions(out: &mut Vec<u8>) {
    out.put_i16(0); // error
    out.put_u8(3); // a compact array of two
    for (api, version) in [(PRODUCE, 3), (METADATA, 1)] {
        out.put_i16(api);
        out.put_i16(version);
        out.put_i16(version);
        out.put_u8(0); // tagged fields
    }
    out.put_bytes(0, 5); // throttle time and tagged fields
}

fn put_numbers(out: &mut Vec<u8>, numbers: &[i32]) {
    out.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_u16(text.len().try_into().unwrap());
    out.put_slice(text.as_bytes());
}

fn skip_string(input: &mut &[u8]) {
    let len = usize::try_from(input.get_i16()).unwrap_or(0);
    input.advance(len);
}

/// Reads a zigzag varint.
fn get_varint(input: &mut &[u8]) -> i64 {
    let mut bits = 0;
    for shift in (0..64).step_by(7) {
        let byte = input.get_u8();
        bits |= i64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    (bits >> 1) ^ -(bits & 1)
}

/// Reads bytes that have their length before them. A negative length means null.
fn get_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(get_varint(input)).ok()?;
    input.split_off(..len)
}
