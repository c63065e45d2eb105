// Package e2e shows the uses of cohort in the quick tier: a cluster-wide rate limit and a lord failover on real processes,
// and the limiter of cache arithmetic. It needs only Go. README.md lists the suites below it.
package e2e
