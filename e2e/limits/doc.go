// Package limits proves that limits, counters and caches are exact across nodes, and that the recipes and middleware of
// the guides work behind real proxies.
//
// It needs the tag integration, and nginx, Caddy, HAProxy, Python and the other packages of "make tools".
package limits
