package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"github.com/cohortd/cohort/internal/cache/memcached"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/node/upgrade"
)

// memcachedListener runs one memcached-socket. Across an upgrade, its socket travels like that of [apiServer], and its
// connections and their buffers in Handoff.Streams.
type memcachedListener struct {
	*memcached.Server
	cfg  gateway.ListenerConfig
	deps listenerDeps

	inherited *os.File     // socket of the previous binary; nil if there is none
	listener  net.Listener // nil until run has been called
}

func newMemcachedListener(cfg memcached.Config, store memcached.Store, deps listenerDeps) *memcachedListener {
	cfg.MaxConns = deps.descriptors
	cfg.Overload = deps.overload
	return &memcachedListener{
		Server: memcached.New(cfg, store, deps.log),
		cfg:    gateway.ListenerConfig{Addr: cfg.Addr, Where: cfg.Where},
		deps:   deps,
	}
}

func (m *memcachedListener) run(ctx context.Context, ready func()) (err error) {
	m.listener, err = m.deps.listen(ctx, m.cfg, m.inherited)
	if err != nil {
		return err
	}
	ready()
	return m.Serve(ctx, m.listener)
}

func (m *memcachedListener) resume(h *upgrade.Handoff) error {
	if h == nil {
		return nil
	}

	m.inherited = h.TakeSocket(m.cfg.Addr)
	if f := h.TakeStream("memcached " + m.cfg.Addr); f != nil {
		defer f.Close()
		if err := json.NewDecoder(f).Decode(&m.Conns); err != nil {
			m.deps.log.Warn("failed to resume memcached connections", "addr", m.cfg.Addr, "err", err)
			m.Conns = nil
		}
	}

	for i := range m.Conns {
		m.Conns[i].File = h.TakeStream(fmt.Sprintf("memcached %d %s", i, m.cfg.Addr))
	}
	return nil
}

func (m *memcachedListener) dupFiles(h *upgrade.Handoff) error {
	f, err := m.listener.(interface{ File() (*os.File, error) }).File() // TCP and Unix listeners have it
	if err != nil {
		return fmt.Errorf("duplicate memcached socket %s: %w", m.cfg.Addr, err)
	}
	return h.AddSocket(m.cfg.Addr, f)
}

func (m *memcachedListener) keep() {
	m.Keep.Store(true)
	if l, ok := m.listener.(interface{ SetUnlinkOnClose(bool) }); ok {
		l.SetUnlinkOnClose(false)
	}
}

func (m *memcachedListener) export(h *upgrade.Handoff) error {
	err := h.PutStream("memcached "+m.cfg.Addr, func(w io.Writer) error { return json.NewEncoder(w).Encode(m.Conns) })
	for i, c := range m.Conns {
		err = errors.Join(err, h.PutFile(fmt.Sprintf("memcached %d %s", i, m.cfg.Addr), c.File), c.File.Close())
	}
	if err != nil { // losing them is better than losing the node
		m.deps.log.Warn("failed to hand over memcached connections", "addr", m.cfg.Addr, "err", err)
	}
	return nil
}
