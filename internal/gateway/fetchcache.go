package gateway

import (
	"context"
	"fmt"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/internal/sys/safepath"
)

// maxSnapshotBytes limits the memory used for a cache dump from a uWSGI server.
const maxSnapshotBytes = 1 << 30

// FetchCache downloads all items of a cache from the uWSGI server at addr. An empty name selects its default cache.
// keySize must be the keysize of the remote cache. FetchCache never returns a partial result.
func FetchCache(ctx context.Context, addr, cache string, keySize int) ([]uwsgi.Item, error) {
	kind, address := proxy.SplitAddr(addr)
	conn, err := safepath.Dial(ctx, kind, address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	if _, err := conn.Write(uwsgi.AppendSnapshotRequest(nil, cache)); err != nil {
		return nil, fmt.Errorf("request cache dump from %s: %w", addr, err)
	}

	items, err := uwsgi.ReadSnapshot(conn, keySize, maxSnapshotBytes)
	if err != nil {
		return nil, fmt.Errorf("read cache dump from %s: %w", addr, err)
	}
	return items, nil
}
