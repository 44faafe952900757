//! `SORT` with `BY nosort`, which reads only the elements that it returns.

use bytes::Bytes;

use super::super::find;
use super::CONTEXT;
use super::fake_server::{Server, split_args};
use crate::plan::Plan;
use crate::protocol::Value;

const ELEMENTS: usize = 20;

/// Returns the reply to a `SORT`, and the number of elements that its steps have read.
fn sort(server: &mut Server, arguments: &str) -> (Value, usize) {
    let Ok(Plan::Steps(steps)) = find(b"sort").unwrap().plan(&CONTEXT, &split_args(arguments)) else {
        panic!("SORT {arguments} has no steps")
    };
    let mut read = 0;
    let reply = steps.run(&mut |name, arguments| {
        let reply = server.call_args(&[vec![Bytes::from(name)], arguments].concat());
        if let Value::Array(elements) = &reply {
            read += elements.len();
        }
        Ok(reply)
    });
    (reply.unwrap(), read)
}

#[test]
fn unsorted_limit_reads_only_its_range() {
    let mut server = Server::new();
    for number in 0..ELEMENTS {
        server.call(&format!("RPUSH list {number}"));
        server.call(&format!("ZADD zset {number} {number}"));
    }

    let numbers = [i64::MIN, -1, 0, 1, 3, 19, 20, 25, i64::MAX];
    for (start, count) in numbers.into_iter().flat_map(|start| numbers.map(|count| (start, count))) {
        for (key, order) in [("list", "ASC"), ("list", "DESC"), ("zset", "ASC"), ("zset", "DESC")] {
            let all = (0..ELEMENTS).map(|at| if order == "ASC" { at } else { ELEMENTS - 1 - at });
            let selected = all.skip(start.max(0) as usize).take(usize::try_from(count).unwrap_or(ELEMENTS));
            let expected: Vec<_> = selected.map(|number| Value::Bulk(number.to_string().into())).collect();

            let arguments = format!("{key} BY nosort {order} LIMIT {start} {count}");
            let read = expected.len();
            assert_eq!(sort(&mut server, &arguments), (Value::Array(expected), read), "{arguments}");
        }
    }
}
