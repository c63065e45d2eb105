package op

import "unsafe"

// PartKind is the type of data in a MemoryPart. Its value is shown to operators, before the name of the part.
type PartKind string

// The kinds of data in the state.
const (
	PartCache         PartKind = "cache"
	PartInternalCache PartKind = "internal cache"
	PartLimit         PartKind = "limit"
	PartSettings      PartKind = "plans and overrides of limit"
	PartReservations  PartKind = "reservations"
	PartLocks         PartKind = "WebDAV locks"
	PartCertificates  PartKind = "certificates"
	PartSessions      PartKind = "results for retries"
	PartLeases        PartKind = "leases and locks"
	PartCronRuns      PartKind = "runs of cron jobs"
	PartEvents        PartKind = "events"
)

// MemoryPart is the estimated heap of one part of a state machine.
type MemoryPart struct {
	Kind  PartKind
	Name  string // of the cache or limit, if any
	Bytes int64
}

// MemoryUsage is the estimated heap of a state machine. It differs between replicas, so Apply must not depend on it.
type MemoryUsage []MemoryPart

// Total returns the bytes of all parts.
func (u MemoryUsage) Total() (bytes int64) {
	for _, part := range u {
		bytes += part.Bytes
	}
	return bytes
}

// SliceBytes returns the size of the array of s, without the memory that its elements refer to.
func SliceBytes[E any](s []E) int64 { return int64(cap(s)) * int64(unsafe.Sizeof(s[0])) }

// MapBytes estimates the size of m, without the memory that its keys and values refer to.
func MapBytes[K comparable, V any](m map[K]V) int64 {
	const maxInlineValue = 128 // the runtime allocates larger values separately

	n := int64(len(m))
	slots := n * 7 / 4 // between 7/16 and 7/8 of the slots are used
	key := int64(unsafe.Sizeof(*new(K)))
	value := int64(unsafe.Sizeof(*new(V)))
	if value > maxInlineValue {
		return slots*(key+8) + n*value
	}
	return slots * (key + value)
}
