package node

import (
	"context"
	"fmt"
	"net"
	"os"

	"github.com/cohortd/cohort/internal/host/apiserver"
	"github.com/cohortd/cohort/node/upgrade"
)

// appServer serves the app socket. Across an upgrade, its socket travels like that of [apiServer].
type appServer struct {
	n         *Node
	inherited *os.File          // socket of the previous binary; nil if there is none
	listener  *net.UnixListener // nil until run has been called
}

func (s *appServer) run(ctx context.Context, ready func()) (err error) {
	path := s.n.cfg.API.AppSocket
	log := s.n.log.With("component", "app-socket")
	s.listener, err = apiserver.ResumeApp(path, s.inherited)
	if err != nil {
		return err
	}
	if err := apiserver.SetGroup(path, apiserver.AppGroup); err != nil {
		log.Warn("app socket keeps its default group", "path", path, "err", err)
	}
	ready()
	return apiserver.ServeApp(ctx, s.listener, s.n.adminServer.routes, s.n.descriptors.app, log)
}

func (s *appServer) resume(h *upgrade.Handoff) error {
	if h != nil {
		s.inherited = h.TakeSocket(s.n.cfg.API.AppSocket)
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
	return h.AddSocket(s.n.cfg.API.AppSocket, f)
}
