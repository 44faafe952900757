module go-load

go 1.19

require example.com/quorate v0.0.0

replace example.com/quorate => ../../../src/clients/go
