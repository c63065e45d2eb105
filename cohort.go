// Package cohort puts a node into a Go program. The program's handlers stand behind the rules, logins and limits of the
// node's ini; its goroutines share the cluster's caches and know who is lord. docs/applications.md has a whole program.
//
// A node takes what `cohort run` takes, and is asked by the same commands: cohort status, cohort legion and the others
// find it by its data directory. Only `cohort upgrade` is not for it.
//
// What a lord runs is watched by guardians: this program, started again. They never come as far as main, since importing
// this package is enough to make them guardians. Keep the init functions of the program free of effects on others.
package cohort

import (
	"context"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"sync/atomic"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/procsetup"
	"github.com/cohortd/cohort/node"
	"github.com/cohortd/cohort/router"
)

// Node is a node inside this program. Its methods may be called from anywhere, but for Handle, RegisterAction, OnLord,
// OnExit and Work: they come before Run.
type Node struct {
	Log *slog.Logger // where it logs; nil: slog.Default(), whatever log-json says

	cfg     *config.Config
	deps    node.Deps
	ready   chan struct{}
	running atomic.Pointer[node.Node]
}

// New reads what `cohort run` would: a file and options that win over it, each of which may be left out.
//
//	cohort.New("node.ini", "--node", "n1", "--http-socket", ":8080")
//
// The error has a line for each mistake, with its place. What the ini says of the process itself is done here: chdir, env,
// umask, uid and gid, and the commands of the start. So New comes first in main.
func New(args ...string) (*Node, error) {
	path := ""
	if len(args) > 0 && !strings.HasPrefix(args[0], "--") {
		path, args = args[0], args[1:]
	}
	cfg, err := config.Load(path, args, os.LookupEnv)
	if err != nil {
		return nil, err
	}
	process, err := procsetup.Apply(context.Background(), cfg, false, slog.Default())
	if err != nil {
		return nil, err
	}
	n := &Node{cfg: cfg, ready: make(chan struct{})}
	n.deps.Process = process
	n.deps.Embedding.Handlers = map[string]http.Handler{}
	n.deps.Embedding.Actions = map[string]router.Builder{}
	return n, nil
}

// Handle has h answer for prefix and the paths below, once the rules of the ini have let a request pass. The ini can move
// it: after Handle("/shop", h), a line mount = /store=go:shop has it answer there instead.
//
// h gets the path as a whole, and what an HTTP server behind the node would get: the headers that rules have set, and in
// Remote-User who has logged in. No client can set that one.
func (n *Node) Handle(prefix string, h http.Handler) { n.deps.Embedding.Handlers[prefix] = h }

// RegisterAction lets rules of the ini name what build makes: route = ^/shop NAME:ARGS. build is called once for each such
// rule, with its ARGS, before the node serves anybody; its error is a mistake of the ini, and told with the place of the rule.
// What it makes is called for each request that comes to the rule, by many goroutines at once. Run refuses a name that
// cohort's own actions have.
func (n *Node) RegisterAction(name string, build router.Builder) {
	n.deps.Embedding.Actions[name] = build
}

// OnExit has f called when the node ends, after the last request has its answer and before caches are gone and lordship is
// handed over. Functions are called one after the other, in the order of OnExit. The context of each ends after five
// seconds, and then the node ends without it.
func (n *Node) OnExit(f func(context.Context)) {
	n.deps.Embedding.OnExit = append(n.deps.Embedding.OnExit, f)
}

// Run runs the node until ctx ends, and hands over what it leads before it returns: nil, if that is why it ended. It can be
// called once.
func (n *Node) Run(ctx context.Context) error {
	n.deps.Log = n.Log
	if n.Log == nil {
		n.deps.Log = slog.Default()
	}
	running, err := node.New(n.cfg, n.deps)
	if err != nil {
		return err
	}
	n.running.Store(running)
	return running.Run(ctx, func() { close(n.ready) })
}

// Ready is closed once the node answers requests. It does not wait for a quorum.
func (n *Node) Ready() <-chan struct{} { return n.ready }
