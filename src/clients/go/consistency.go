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
type ReadOption interface{ consistency() Consistency }

func (level Consistency) consistency() Consistency { return level }

// consistencyOf returns the last level among the options, or the zero value.
func consistencyOf(options []ReadOption) (level Consistency) {
	for _, option := range options {
		if option.consistency() != "" {
			level = option.consistency()
		}
	}
	return level
}

func (r *request) with(level Consistency) *request {
	if level != "" {
		r.query.Set("consistency", string(level))
	}
	return r
}
