package quorate

import "time"

// Quorate's HTTP clients share most of these limits: see docs/reference/http-clients.md. A call is one operation of the
// application, an attempt is one HTTP request for it, and a hedge is an extra attempt that is sent because the earlier
// ones are silent.
const (
	defaultEndpoint       = "127.0.0.1:7070"
	defaultPort           = "7070"
	defaultTimeout        = 5 * time.Second
	defaultHedgeDelay     = 300 * time.Millisecond
	defaultVoterTimeout   = time.Minute
	defaultMaxConnections = 64

	// writeTimeoutMax caps the timeout of a write with an idempotency key, whose result the cluster stores only for a
	// limited time.
	writeTimeoutMax = 9 * time.Minute
	// serverTimeoutMax caps the ?timeout= of a request, after which the node gives up.
	serverTimeoutMax = time.Minute
	// serverWaitMax caps the ?wait= for a lock or for another caller's load, so that a silent node is soon noticed.
	serverWaitMax = time.Second
	// closeWaitMax is how long Close waits for the pending releases of locks.
	closeWaitMax = time.Second
	// labelBytesMax limits the label of a lock. The cluster limits an owner to 256 bytes, including the random id.
	labelBytesMax = 200
	// validityMargin is how long after the call's deadline a node may still execute a write.
	validityMargin = 2 * time.Second
	// clockSampleMax is the longest round trip whose response replaces the client's estimate of the cluster's clock.
	clockSampleMax = time.Second
	// clockAgeMax is the age, by the monotonic or the wall clock, above which that estimate is outdated.
	clockAgeMax = time.Minute
	// clockDivergenceMax is the difference between those two ages at which the estimate is outdated too.
	clockDivergenceMax = time.Second
	// pathKeyBytesMax is the longest key that travels in the URL. A longer one travels in a header.
	pathKeyBytesMax = 1024
	// valueDepthMax limits the nesting of a value that is written, in which each pointer counts as a level.
	valueDepthMax = 1000

	// batchOperationsMax is the server's limit on the operations of a batch.
	batchOperationsMax = 1000
	// batchBytesMax limits the encoded operations in each batch of GetMany, SetMany and DeleteMany. It is far below the
	// server's default limit, so that a batch fits into a call's timeout and is cheap to repeat.
	batchBytesMax = 1 << 20

	// readsBeforeSharing is the number of requests in flight from which later reads gather for a shared one.
	readsBeforeSharing = 2
	// gatherMax is the longest that reads gather, so that a silent request delays no other.
	gatherMax = time.Millisecond
	// sharedReadsMax limits the reads of one shared request.
	sharedReadsMax = 128

	// probeInterval is the least time between two background probes of an avoided endpoint, and before the first.
	probeInterval = time.Second
	// A background probe ends after probeTimeoutMin, or after probeHedgeDelays hedge delays if that is longer.
	probeTimeoutMin  = time.Second
	probeHedgeDelays = 3
	// lookupInterval is the least time between the starts of two lookups of a host name.
	lookupInterval = time.Second
	// addressAgeMax is the age above which an address is looked up again before it is dialled.
	addressAgeMax = 30 * time.Second

	// backoffMin and backoffMax bound the delay between retries, which doubles. The actual wait is half to all of it.
	backoffMin = 20 * time.Millisecond
	backoffMax = 400 * time.Millisecond

	// hedgeDelayMin is the least hedge delay that results from a short deadline.
	hedgeDelayMin = 20 * time.Millisecond
	// A call is quick if its first attempt ends it in less than quickCallLimit. After enough quick calls, the first
	// hedge of a call comes after quickHedgeDelay.
	quickCallLimit    = 20 * time.Millisecond
	quickHedgeDelay   = 80 * time.Millisecond
	quickCallsAtStart = 10
	// quickCallsAfterSlow ensures that less than 1 % of a series of calls can be both slow and hedged early.
	quickCallsAfterSlow = 100
	// attemptsInFlightMax limits the concurrent attempts of one call.
	attemptsInFlightMax = 8
	// bodyBytesPerSecond is the assumed upload rate. The time for the upload does not count as silence.
	bodyBytesPerSecond = 1 << 20
	// hedgeBurst is how many hedges a client may send at once, in addition to one for each call in flight.
	hedgeBurst = 10
	// callsPerHedge is the number of calls that earn the client one more hedge.
	callsPerHedge = 10
	// budgetPollInterval is how often a call that may not hedge yet checks the client's budget again.
	budgetPollInterval = 50 * time.Millisecond

	// topologyInterval is the least time between two reads of the cluster's topology, with Options.Discovery.
	topologyInterval = 10 * time.Second
	// topologyFaultInterval replaces topologyInterval after an endpoint has failed or been silent.
	topologyFaultInterval = time.Second
	// verificationTimeout is the time in which a discovered address must show the cluster's id.
	verificationTimeout = 2 * time.Second
	// slotCount is the number of hash slots, as in Redis Cluster.
	slotCount = 16384

	// watchProgress is the interval of the progress events (heartbeats) that a watch requests.
	watchProgress = 500 * time.Millisecond
	// watchSilenceMax is how long a watch tolerates a silent or lagging node before it reconnects.
	watchSilenceMax = 2 * time.Second

	// defaultLoadWait and the next three are the defaults of Wait, Lease, LoadMax and AbsentTTL in LoadOptions.
	defaultLoadWait  = 10 * time.Second
	defaultLease     = 5 * time.Second
	defaultLoadMax   = 5 * time.Minute
	defaultAbsentTTL = time.Minute
	// loadKeysMax is the most keys that GetOrLoadMany passes to one call of its loader.
	loadKeysMax = 500
	// leaseMax is the limit of LoadOptions.Lease.
	leaseMax = time.Minute
	// fillSilenceMax is the silence after which a request for the lease to load a key is given up.
	fillSilenceMax = 2 * time.Second
	// failuresBeforeBypass is the number of failed reads in a row after which loads with FailOpen skip the cluster.
	failuresBeforeBypass = 3

	// operationPollInterval is how often a running change of voters is polled.
	operationPollInterval = 100 * time.Millisecond

	// idleTimeout is the time after which an unused connection is no longer reused, because a firewall may have
	// dropped it.
	idleTimeout = 30 * time.Second
	// dialGrace is how long a dial may outlive its attempt.
	dialGrace = 2 * time.Second
	// inlineBodyBytesMax is the largest body that is written before the client reads. It fits into a socket's buffer.
	inlineBodyBytesMax = 16 << 10
	// presizedBodyBytesMax is the most memory that is allocated for a response before its body has arrived.
	presizedBodyBytesMax = 4 << 20
	// uploadEndWait is how long after a response the upload of a larger body may end, for its connection to be reused.
	uploadEndWait = 50 * time.Millisecond
)
