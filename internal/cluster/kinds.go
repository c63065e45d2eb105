package cluster

// FrameKind selects the handler for a frame.
type FrameKind = uint8

// This file is the table of all frame kinds. The numbers are part of the wire protocol. Every node registers a handler
// for each of them, and [Cluster.Handle] rejects a number that is taken.
//
// A feature needs no kind of its own, because it calls named methods through package host.
const (
	KindRPC   FrameKind = 1 // the methods of package host
	KindLocks FrameKind = 2 // WebDAV write leases

	kindGossip          FrameKind = 0xF0 // one announcement
	kindIncarnation     FrameKind = 0xF1 // queries the receiver's incarnation
	kindLastIncarnation FrameKind = 0xF2 // queries the latest incarnation of a node that the receiver knows
	kindProbe           FrameKind = 0xF8 // tests the connection; see diagnose.go
)

// The kinds of the two raft groups, whose frames are binary.
var (
	ControlKinds = GroupKinds{Apply: 16, Read: 17, Term: 18, Forget: 19, Acks: 20, NameConflict: 21}
	CacheKinds   = GroupKinds{Apply: 32, Read: 33, Term: 34, Forget: 35, Acks: 36, NameConflict: 37}
)

// GroupKinds holds the frame kinds of one raft group. It converts to cachefsm.FrameKinds.
type GroupKinds struct{ Apply, Read, Term, Forget, Acks, NameConflict FrameKind }
