module library-load-go

// The minimum of go-redis. The official client needs only Go 1.19.
go 1.26.0

require (
	example.com/quorate v0.0.0
	github.com/redis/go-redis/v9 v9.24.1
)

replace example.com/quorate => ../../../../src/clients/go
