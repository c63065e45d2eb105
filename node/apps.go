package node

import (
	"context"

	"github.com/cohortd/cohort/daemons"
)

// replaceWorker puts a new process in the place of one of an application, while requests go elsewhere or wait.
func (n *Node) replaceWorker(ctx context.Context, d daemons.Daemon, stop func()) error {
	if app, socket := n.appOf(d.Name); socket != "" {
		n.log.Info("a new process takes the place of an old one", "app", app, "daemon", d.Name)
		return n.handlers.Exchange(ctx, socket, stop)
	}
	stop()
	return nil
}

// appOf gives the application that a daemon belongs to, and where it listens; empty: to none.
func (n *Node) appOf(daemon string) (name, socket string) {
	for _, app := range n.cfg.Apps {
		if socket, ok := app.Sockets[daemon]; ok {
			return app.Name, socket
		}
	}
	return "", ""
}

// daemonReady says whether a daemon does its work: of an application, whether it gets requests.
func (n *Node) daemonReady(d daemons.Status) bool {
	_, socket := n.appOf(d.Name)
	return d.State == daemons.Running && (socket == "" || n.handlers.Ready(socket))
}
