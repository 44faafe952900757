//! The data directory of a single node opens whole.

use std::fs;

use super::contents::{assert_node_contents, assert_token_only_reads, root_client};
use super::{all_fixtures, unpack};
use crate::support::AuthProcess;

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_of_every_version_opens() {
    for fixtures in all_fixtures() {
        let node = AuthProcess::start_without_peers(unpack(&fixtures, "data.tar.gz")).await;
        let client = root_client(node.http);

        let token = fs::read_to_string(fixtures.join("token")).unwrap();
        assert_token_only_reads(&client, token.trim()).await;
        assert_node_contents(node.http, node.resp).await;

        let incremented = client.post("/v1/redis", r#"["INCR","log:counter"]"#).await;
        assert_eq!(incremented.json(200)["result"], 43);
    }
}
