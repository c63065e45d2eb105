package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/lifecycle"
	"github.com/cohortd/cohort/node/procsetup"
)

var unsafeConfiguration = host.DefineProblem("unsafe-configuration", host.Advisory)

// admitConfig refuses an unsafe configuration at a first start. A node that has data starts anyway, because otherwise a chown
// or an automatic update would stop every voter. admitConfig then adds the results of procsetup to Config.Unsafe.
func (n *Node) admitConfig() error {
	cfg, deps := n.cfg, n.deps
	if deps.Handoff != nil { // the previous binary has run the check
		return nil
	}

	if deps.ID == nil && !hasIdentity(cfg.Data) {
		if err := cfg.CheckFirstStart(); err != nil {
			return err
		}
		return errors.Join(slices.Concat(procsetup.Unsafe(cfg, procsetup.CurrentUser()), n.serving.Unsafe())...)
	}

	// A hook's script may be on a hung volume, which must not delay the start for long.
	expired, cancel := context.WithCancel(context.Background())
	cancel()
	found := make(chan []error, 1)
	snapshot := *cfg
	if lifecycle.RunOrAbandon(expired, func() { found <- procsetup.Unsafe(&snapshot, procsetup.CurrentUser()) }) {
		cfg.Unsafe = <-found
	}

	for _, err := range n.unsafeErrors() {
		deps.Log.Error("unsafe configuration; starting anyway, because the node has data", "node", cfg.Node, "err", err)
	}
	return nil
}

// hasIdentity reports whether a node has started in the data directory, or has been restored to it.
func hasIdentity(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, "identity"))
	return !errors.Is(err, fs.ErrNotExist)
}

func (n *Node) unsafeErrors() []error {
	return slices.Concat(n.serving.Config().Unsafe, n.serving.Unsafe())
}

// unsafeProblems reports the unsafe configuration with which the node has started, until a reload replaces it.
func (n *Node) unsafeProblems() []host.Problem {
	errs := n.unsafeErrors()
	if len(errs) == 0 {
		return nil
	}

	cause := errs[0].Error()
	if len(errs) > 1 {
		cause += fmt.Sprintf(" (and %d more)", len(errs)-1)
	}
	return []host.Problem{{
		Kind:   unsafeConfiguration,
		Cause:  cause,
		Remedy: "correct what `cohort check` reports on that machine, then run `cohort reload`; until then, reloads and upgrades are refused",
	}}
}
