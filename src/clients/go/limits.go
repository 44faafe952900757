package quorate

import "time"

// The page "How the HTTP clients behave" explains most of these limits, which all clients share.
const (
	defaultEndpoint     = "127.0.0.1:7070"
	defaultPort         = "7070"
	defaultTimeout      = 5 * time.Second
	defaultHedgeDelay   = 300 * time.Millisecond
	defaultVoterTimeout = time.Minute

	writeTimeoutMax  = 9 * time.Minute
	serverTimeoutMax = time.Minute
	serverWaitMax    = time.Second
	validityMargin   = 2 * time.Second
	clockSampleMax   = time.Second
	pathKeyBytesMax  = 1024

	avoidFor   = 5 * time.Second
	backoffMin = 20 * time.Millisecond
	backoffMax = 400 * time.Millisecond

	attemptsInFlightMax = 8
	bodyBytesPerSecond  = 1 << 20
	hedgeBurst          = 10
	callsPerHedge       = 10
	budgetPollInterval  = 50 * time.Millisecond

	topologyInterval      = 10 * time.Second
	topologyFaultInterval = time.Second
	verificationTimeout   = 2 * time.Second
	slotCount             = 16384

	watchProgress   = 500 * time.Millisecond
	watchSilenceMax = 2 * time.Second

	defaultLoadWait      = 10 * time.Second
	defaultLease         = 5 * time.Second
	defaultLoadMax       = 5 * time.Minute
	defaultAbsentTTL     = time.Minute
	leaseMax             = time.Minute
	fillSilenceMax       = 2 * time.Second
	failuresBeforeBypass = 3

	operationPollInterval = 100 * time.Millisecond

	// Each call in flight needs a connection, and net/http would keep only two of them for each node.
	idleConnectionsMax = 1024
	idleTimeout        = 30 * time.Second
	connectTimeout     = 30 * time.Second
)
