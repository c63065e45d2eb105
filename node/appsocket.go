package node

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"

	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/host/apiserver"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
	"github.com/cohortd/cohort/node/upgrade"
)

// appServer serves the app socket. Across an upgrade, its socket travels like that of [apiServer].
type appServer struct {
	path     string
	routes   func() []host.Route // complete only once the node is open
	maxConns int
	log      *slog.Logger
	skipped  func(error) // reports that there was no space for the socket

	inherited *os.File          // socket of the previous binary; nil if there is none
	listener  *net.UnixListener // nil until run has been called
}

func newAppServer(path string, routes func() []host.Route, maxConns int, skipped func(error), log *slog.Logger) *appServer {
	return &appServer{path: path, routes: routes, maxConns: maxConns, skipped: skipped, log: log.With("component", "app-socket")}
}

func (s *appServer) run(ctx context.Context, ready func()) (err error) {
	s.listener, err = apiserver.ResumeApp(s.path, s.inherited)
	if atomicfile.IsFull(err) {
		s.skipped(err)
		ready()
		<-ctx.Done()
		return nil
	}
	if err != nil {
		return err
	}

	if err := apiserver.SetGroup(s.path, apiserver.AppGroup); err != nil {
		s.log.Warn("app socket keeps its default group", "path", s.path, "err", err)
	}
	ready()
	return apiserver.ServeApp(ctx, s.listener, s.routes(), s.maxConns, s.log)
}

func (s *appServer) resume(h *upgrade.Handoff) error {
	if h != nil {
		s.inherited = h.TakeSocket(s.path)
	}
	return nil
}

func (s *appServer) dupFiles(h *upgrade.Handoff) error {
	if s.listener == nil {
		return nil
	}
	f, err := s.listener.File()
	if err != nil {
		return fmt.Errorf("duplicate app socket: %w", err)
	}
	return h.AddSocket(s.path, f)
}
