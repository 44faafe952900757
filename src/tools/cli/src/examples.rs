//! The examples of all commands, for the help, the manual pages and the CLI reference.

/// A description and a command line.
pub(crate) type Example = (&'static str, &'static str);

/// The examples of `quorate --help`.
const OVERVIEW: &[Example] = &[
    ("Start a single node", "quorate serve"),
    ("Start a local three-node cluster", "quorate demo"),
    ("Set a key", "quorate set greeting hello"),
    ("Check a remote cluster", "quorate status --endpoint 10.0.0.1:7070"),
];

/// An example belongs to the command with which its line starts, so global flags must follow the command.
#[rustfmt::skip]
const EXAMPLES: &[Example] = &[
    ("Start a single durable node", "quorate serve"),
    ("Listen on the default port of Redis", "quorate serve --resp 6379"),
    ("Read the settings from a file", "quorate serve --config quorate.toml"),
    ("Take the place of a Redis", "quorate serve --redis-config /etc/redis/redis.conf"),
    ("Start a local three-node cluster", "quorate demo"),
    ("Start five nodes, and keep their data", "quorate demo --nodes 5 --data-dir demo-data"),
    ("Print a value", "quorate get greeting"),
    ("Print a key of another namespace, with its version", "quorate get user:42 -n sessions -o json"),
    ("Set a key that expires", "quorate set greeting hello --ttl 10m"),
    ("Set a key only if it does not exist", "quorate set lock:report worker-1 --if-absent --ttl 30s"),
    ("Read the value from a file", "quorate set page:home - < home.html"),
    ("Delete a key", "quorate del greeting"),
    ("Delete a key only if it has not changed", "quorate del greeting --if-version 7"),
    ("Add 1 to a counter", "quorate incr visits"),
    ("Subtract 5", "quorate incr stock --by -5"),
    ("Print the remaining TTL", "quorate ttl greeting"),
    ("Expire a key in one hour", "quorate touch greeting --ttl 1h"),
    ("Invalidate the values that have one of two tags", "quorate invalidate --tag user:42 team:3"),
    ("Invalidate the keys with a prefix in another namespace", "quorate invalidate --prefix page: -n cache"),
    ("List the keys with a prefix", "quorate scan --prefix user:"),
    ("List the keys of Redis database 2", "quorate scan -n 2"),
    ("List the hottest keys", "quorate hotkeys"),
    ("List the five biggest keys", "quorate bigkeys --top 5"),
    ("Print the changes to keys with a prefix", "quorate watch --prefix user:"),
    ("Print changes as JSON lines", "quorate watch -o json"),
    ("Run a job on one machine at a time", "quorate lock nightly -- ./report.sh"),
    ("Skip the job if it is running elsewhere", "quorate lock nightly --wait 0s -- ./report.sh"),
    ("Run a short cron job on only one of the machines that start it", "quorate lock nightly --hold-at-least 5m -- ./report.sh"),
    ("List the namespaces and their database numbers", "quorate namespace list"),
    ("Create a namespace that Redis clients select as database 1", "quorate namespace set sessions --db 1"),
    ("Set quotas and an eviction policy", "quorate namespace set pages --memory-max 2GiB --keys-max 1000000 --eviction lru"),
    ("Delete a namespace and its keys", "quorate namespace delete sessions"),
    ("Import a Redis dump", "quorate import dump.rdb"),
    ("Copy a running Redis, and keep importing its changes", "quorate import redis://10.0.0.9:6379 --follow"),
    ("Validate a file without writing any key", "quorate import sessions.jsonl -n sessions --dry-run"),
    ("Export a namespace as JSON lines", "quorate export -n sessions > sessions.jsonl"),
    ("Copy the default namespace to a Redis", "quorate export --format redis | redis-cli --pipe"),
    ("Write all databases as a dump that Redis loads", "quorate export --rdb dump.rdb"),
    ("Keep a Redis in step, as a way back", "quorate mirror --from 127.0.0.1:7070 --to redis://old.example.com:6379 --replace"),
    ("Mirror a namespace to another cluster", "quorate mirror --from eu.example.com:7070 --to us.example.com:7070 -n sessions"),
    ("Prepare a mirror's standby for the clients", "quorate raise-versions --endpoint us.example.com:7070"),
    ("Create a full backup", "quorate backup create /var/backups/quorate"),
    ("Back up only the changes since the last full backup", "quorate backup create /var/backups/quorate --incremental"),
    ("List the backups", "quorate backup list /var/backups/quorate"),
    ("Verify the latest backup", "quorate backup verify /var/backups/quorate"),
    ("Back up every hour, and keep the backups for a week", "quorate backup schedule /mnt/shared/quorate --every 1h --keep 7d"),
    ("Show the schedule", "quorate backup schedule"),
    ("Restore the latest backup", "quorate backup restore /var/backups/quorate"),
    ("Restore one namespace, overwriting existing keys", "quorate backup restore /var/backups/quorate -n sessions --replace"),
    ("Show what returning a namespace to its state of two hours ago would delete", "quorate backup restore /var/backups/quorate -n sessions --exact --at 2h --dry-run"),
    ("Show the cluster; exits with code 5 unless all slots are served", "quorate status"),
    ("Follow a failover", "quorate status --watch"),
    ("Check the cluster", "quorate doctor"),
    ("Also compare the replicas of every group", "quorate doctor --verify"),
    ("Check a data directory and its disk", "quorate doctor --data-dir /var/lib/quorate"),
    ("List the last ten events", "quorate events --limit 10"),
    ("Check that node 2 may be restarted now", "quorate node ok-to-stop 2"),
    ("List the nodes", "quorate node list"),
    ("Admit node 4 before starting it", "quorate node add 4 --http 10.0.0.4:7070 --peer 10.0.0.4:7170"),
    ("Move all replicas off node 2", "quorate node drain 2"),
    ("Allow node 2 to host replicas again", "quorate node drain 2 --undo"),
    ("Drain and remove a running node", "quorate node remove 2 --drain"),
    ("Remove a dead node without a prompt", "quorate node remove 3 --yes"),
    ("Shrink the cluster to three nodes", "quorate node scale-down --keep a:7170,b:7170,c:7170 --timeout 10m"),
    ("List the groups", "quorate group list"),
    ("Show the log and the replicas of group 1", "quorate group show 1"),
    ("Add two groups", "quorate group add --count 2"),
    ("Remove group 4", "quorate group remove 4"),
    ("Return to one group after shrinking the cluster", "quorate group merge"),
    ("Add groups automatically again", "quorate group auto"),
    ("Add node 4 to group 1", "quorate group add-voter 1 4"),
    ("Remove node 2 from group 1", "quorate group remove-voter 1 2"),
    ("Let the rebalancer choose the voters of group 1 again", "quorate group auto-place 1"),
    ("Make node 3 the leader of group 1", "quorate group transfer 1 3"),
    ("Take a snapshot of group 1", "quorate group snapshot 1"),
    ("Migrate slots 0 to 999 to group 2 while rebalancing is paused", "quorate slots move 0 999 --to 2"),
    ("Rebalance, and wait until the cluster is balanced", "quorate rebalance"),
    ("Change the replication factor", "quorate rebalance --replication-factor 5"),
    ("Show the planned moves", "quorate rebalance status"),
    ("Pause automatic rebalancing", "quorate rebalance pause"),
    ("Resume automatic rebalancing", "quorate rebalance resume"),
    ("List recent operations and their ids", "quorate operation list"),
    ("Cancel the slot migration with this id", "quorate operation cancel ID"),
    ("Show the latest slow operations of all nodes", "quorate slowlog"),
    ("Show the five slowest of them", "quorate slowlog --slowest --limit 5"),
    ("Show a node's log filter", "quorate log level"),
    ("Enable debug logging on node 2", "quorate log level debug --node 2"),
    ("Create a token for an application", "quorate token create --name web --allow '~* &* +@all -@admin -flushdb -flushall db=sessions'"),
    ("Create an admin token that expires", "quorate token create --name ops --allow admin --expires-in 30d"),
    ("List the tokens", "quorate token list"),
    ("Replace the rules of a token, and keep its secret", "quorate token update web --allow '~* &* +@all -@admin -flushdb -flushall db=sessions'"),
    ("Revoke a token", "quorate token delete web"),
    ("Create a CA and certificates for three nodes", "quorate tls init certs --host 10.0.0.1 --host 10.0.0.2 --host 10.0.0.3"),
    ("Issue a certificate for a new node", "quorate tls issue certs node-4 --host 10.0.0.4"),
    ("Issue a client certificate", "quorate tls issue certs web --client"),
    ("Renew two certificates", "quorate tls renew certs node-1 node-2 --days 90"),
    ("Show a certificate's names and expiry", "quorate tls show certs/node-1.pem"),
    ("Show the settings of a running cluster", "quorate config show"),
    ("Raise the memory limit of all nodes", "quorate config set memory-max 8GiB"),
    ("Return to the limit that each node was started with", "quorate config unset memory-max"),
    ("Validate a configuration file", "quorate config validate --config quorate.toml"),
    ("Show the effective settings and their sources", "quorate config dump --config quorate.toml"),
    ("Write a configuration file", "quorate config dump --resp 6379 -o raw > quorate.toml"),
    ("Translate the configuration of a Redis", "quorate config from-redis redis.conf --port 6380 > quorate.toml"),
    ("Size a cluster for ten million keys", "quorate plan --keys 10000000 --value-bytes 1KiB --writes 20000"),
    ("Examine a node that does not start", "quorate repair --data-dir /var/lib/quorate"),
    ("Describe a survivor of a lost quorum", "quorate repair --data-dir /var/lib/quorate --report 2.json"),
    ("Recover on each survivor", "quorate repair --data-dir data --recover 2.json 4.json 5.json --lost-nodes 1,3"),
    ("Install completion for bash", "quorate completion bash > /etc/bash_completion.d/quorate"),
    ("Read the manual", "quorate man | man -l -"),
    ("Install a page for every command", "quorate man --dir /usr/local/share/man/man1"),
    ("Save the description of the HTTP API", "quorate openapi > openapi.json"),
    ("Print the version and how the binary was built", "quorate version"),
    ("Print only the version number", "quorate version -o raw"),
];

/// Returns the examples of a command, such as `quorate backup`, and of its subcommands. For `quorate`
/// alone, returns the overview.
pub(crate) fn of(path: &str) -> Vec<Example> {
    if !path.contains(' ') {
        return OVERVIEW.to_vec();
    }
    let belongs =
        |line: &str| line.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
    EXAMPLES.iter().copied().filter(|(_, line)| belongs(line)).collect()
}

/// Renders examples as a shell script, with `indent` before each line.
pub(crate) fn render(examples: &[Example], indent: &str) -> String {
    let each = examples.iter().map(|(description, line)| format!("{indent}# {description}\n{indent}{line}"));
    each.collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::help;

    /// Splits a line as a shell would, up to the first pipe or redirection.
    fn arguments(line: &str) -> Vec<&str> {
        let command = line.split(['|', '<', '>']).next().unwrap();
        let mut arguments = Vec::new();
        for (index, text) in command.split('\'').enumerate() {
            match index % 2 {
                0 => arguments.extend(text.split_whitespace()),
                _ => arguments.push(text),
            }
        }
        arguments
    }

    #[test]
    fn every_example_parses() {
        for (_, line) in OVERVIEW.iter().chain(EXAMPLES) {
            if let Err(error) = help::command().try_get_matches_from(arguments(line)) {
                panic!("{line}: {error}");
            }
        }
    }

    #[test]
    fn every_command_has_an_example_in_short_and_long_help() {
        for (path, _) in help::all_commands() {
            let examples = of(&path);
            assert!(!examples.is_empty(), "`{path}` has no example");
            for flag in ["-h", "--help"] {
                let text = help::text_of(&format!("{path} {flag}"));
                assert!(text.contains("Examples:") && text.contains(examples[0].1), "{text}");
            }
        }
    }
}
