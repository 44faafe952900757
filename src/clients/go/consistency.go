package quorate

// Consistency is the guarantee of a read. The zero value selects ConsistencyLinearizable.
type Consistency string

const (
	// ConsistencyLinearizable sees every write that was acknowledged before the read began.
	ConsistencyLinearizable Consistency = "linearizable"
	// ConsistencyLease guarantees the same if the drift of the nodes' clocks is limited, and saves a round trip.
	ConsistencyLease Consistency = "lease"
	// ConsistencyLocal may return a stale value, and works without a quorum.
	ConsistencyLocal Consistency = "local"
)

// ReadOption is an option of Get and GetMany. Each Consistency is one.
type ReadOption interface{ applyTo(*request) }

func (level Consistency) applyTo(r *request) {
	if level != "" {
		r.query.Set("consistency", string(level))
	}
}

func (r *request) with(options []ReadOption) *request {
	for _, option := range options {
		option.applyTo(r)
	}
	return r
}
