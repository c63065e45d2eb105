// Package failover proves that lords, locks, hooks, jobs and floating addresses never run twice and leave no orphan, and
// that they move in time, while nodes are killed, paused and partitioned.
//
// It needs the tag integration, root for namespaces, cgroups and loop devices, and the packages of "make tools".
package failover
