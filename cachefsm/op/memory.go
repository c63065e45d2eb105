package op

// PartKind is the type of data in a MemoryPart. Its value is shown to operators, before the name of the part.
type PartKind string

// The kinds of data that can become large.
const (
	PartCache         PartKind = "cache"
	PartInternalCache PartKind = "internal cache"
	PartLimit         PartKind = "limit"
	PartSettings      PartKind = "plans and overrides of limit"
	PartReservations  PartKind = "reservations"
	PartLocks         PartKind = "WebDAV locks"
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
