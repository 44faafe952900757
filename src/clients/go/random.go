package quorate

import (
	"crypto/rand"
	"encoding/hex"
	"hash/maphash"
)

// randomID returns 128 random bits as text.
func randomID() (string, error) {
	var bits [16]byte
	if _, err := rand.Read(bits[:]); err != nil {
		return "", invalidWrite("the system's random source has failed: %v", err)
	}
	return hex.EncodeToString(bits[:]), nil
}

// randomBelow does not use math/rand, which gives all processes the same sequence before Go 1.20.
func randomBelow(limit int) int {
	return int(maphash.String(maphash.MakeSeed(), "x") % uint64(limit))
}

func shuffle[T any](items []T) {
	for i := len(items) - 1; i > 0; i-- {
		j := randomBelow(i + 1)
		items[i], items[j] = items[j], items[i]
	}
}
