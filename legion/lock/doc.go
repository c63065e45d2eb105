// Package lock implements `cohort lock`, which runs a command while no other holder of the same name runs in the cluster.
//
// A lock is a lease with a queue of waiters. It uses the protocol of a legion (package lease), but needs no configuration
// and has no election: waiters are served in order of arrival. The leases and queues are state of the control group
// (package lord), so they survive a reload of a node and a change of the control leader. The rules are R36 to R41, R43
// and R44 in docs/internals/lease.md.
//
// # Roles
//
// The client is the `cohort lock` process. [Hold] waits for an offer, renews it, and starts the workload after the first
// confirmed renewal. [Contender] makes its decisions.
//
// The client's node runs a [Service]. Its [LocalQueue] keeps the replicated queues in step with the requests of the local
// clients. It relays each renewal to the control group, and confirms it only when it is committed. Relaying needs no
// state, so a reload of the node costs no lock.
//
// The control leader proposes the commands of its [Granter], which offers a vacant lock to the first waiter and expires
// a lease that is not renewed. Every node times the leases, so a new leader needs no additional wait.
//
// Contender, LocalQueue and Granter do no I/O and read no clock, so that the lease simulation can run them.
//
// # Why two holders never overlap
//
// A lock is offered only while it is vacant. Once it has been renewed, it becomes vacant in two ways:
//
//   - The client releases it, which it does only after all its processes have exited. A closed connection, a dead client
//     and a restart of the node release nothing, because none of them proves that the processes are gone.
//   - The lease expires. The client measures the lease from the moment it sent a renewal, on the fastest kernel clock.
//     The granter measures a longer wait from the moment it saw that renewal applied, on the slowest. The client and its
//     guardian each enforce the client's deadline, so the workload is killed first, even if the node hangs. An expiry
//     names the last renewal that the granter saw, and fails if a later one has been committed.
//
// The node never renews for a running command on its own. It renews only for --min-hold, after the client has reported
// that its processes have exited. A drain does not free a lock either: the replies to its renewals make the client stop
// the workload and release it.
//
// docs/internals/guarantees.md lists the assumptions and exceptions.
package lock
