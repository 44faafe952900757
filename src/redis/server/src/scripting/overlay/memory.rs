//! Redis's rules for scripts when memory is full.
//!
//! A command that may need memory is refused only until the script's first write, so that a queue worker's
//! script can still move a job out of its queue. The node that runs the script applies the rules if its own
//! memory is full. The leaders that commit the script may be other nodes, so the commit also states whether
//! the script could have run on a full node. A full leader refuses it otherwise.

use quorate_cluster::ClusterNode;
use quorate_commands::planners::spec::Spec;
use quorate_commands::protocol::Value;
use quorate_lua::MemoryPolicy;

/// The state of the out-of-memory check during one attempt to run and commit a batch of scripts.
#[derive(Debug, Default)]
pub(super) struct MemoryCheck {
    /// Whether the current script may run any command, because of its flags or because it has written.
    is_exempt: bool,
    /// Whether something ran that a full node would have refused.
    needs_free_memory: bool,
}

impl MemoryCheck {
    /// Checks a script before it starts.
    pub(super) fn begin_script(&mut self, node: &ClusterNode, policy: MemoryPolicy) -> Result<(), Value> {
        // `UntilFirstWrite` is the policy of a script without a shebang line. The flags in that line either
        // `Allow` the script to run when memory is full, or `Deny` it as a whole.
        self.is_exempt = policy != MemoryPolicy::UntilFirstWrite;
        if policy == MemoryPolicy::Deny { self.require_free_memory(node) } else { Ok(()) }
    }

    /// Checks a command that a script calls.
    pub(super) fn admit_call(&mut self, node: &ClusterNode, spec: &Spec) -> Result<(), Value> {
        if !self.is_exempt && may_grow(spec) {
            self.require_free_memory(node)?;
        }
        self.is_exempt |= spec.writes();
        Ok(())
    }

    /// Records a command outside a script. The leaders check it at the commit.
    pub(super) fn record_command(&mut self, spec: &Spec) {
        self.needs_free_memory |= may_grow(spec);
    }

    /// Returns whether a full node should accept the commit.
    pub(super) fn allows_oom(&self) -> bool {
        !self.needs_free_memory
    }

    fn require_free_memory(&mut self, node: &ClusterNode) -> Result<(), Value> {
        if node.storage().is_out_of_memory() {
            return Err(out_of_memory());
        }
        self.needs_free_memory = true;
        Ok(())
    }
}

pub(in crate::scripting) fn out_of_memory() -> Value {
    Value::Error("OOM command not allowed when used memory > 'maxmemory'.".to_owned())
}

fn may_grow(spec: &Spec) -> bool {
    spec.flags.contains(&"denyoom")
}
