package gateway

import (
	"context"
	"fmt"
	"net"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
)

// mostSnapshot bounds what is kept in memory of another server's cache.
const mostSnapshot = 1 << 30

// FetchCache asks a uWSGI for all items of a cache; "" is its first one. keySize is that of the cache there. It gives either
// all items or an error.
func FetchCache(ctx context.Context, addr, cache string, keySize int) ([]uwsgi.Item, error) {
	kind, address := proxy.SplitAddr(addr)
	conn, err := new(net.Dialer).DialContext(ctx, kind, address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err := conn.Write(uwsgi.AppendSnapshotRequest(nil, cache)); err != nil {
		return nil, fmt.Errorf("ask %s for its cache: %w", addr, err)
	}
	items, err := uwsgi.ReadSnapshot(conn, keySize, mostSnapshot)
	if err != nil {
		return nil, fmt.Errorf("take the cache of %s: %w", addr, err)
	}
	return items, nil
}
