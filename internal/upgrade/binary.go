package upgrade

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/procsetup"
)

// probeTimeout is for each question to a new binary.
const probeTimeout = 20 * time.Second

// ProbeEnv is set where a node has a program check the ini that it would go on with: what this process could not do, with the rights
// that it has now, is a mistake then.
const ProbeEnv = "COHORT_AS_NEXT"

// program is a program file that is held open: what was asked is what is run, whatever becomes of its name.
type Binary struct {
	name        string // as it was given
	fd          int
	configFiles map[string][]byte // of the files of its ini, as they were checked
}

func OpenBinary(r api.UpgradeRequest) (*Binary, error) {
	name := r.Binary
	if name == "" {
		own, err := os.Executable()
		if err != nil {
			return nil, err
		}
		name = own // its path: what was put there since this program began is another file
	}
	path := name
	if r.Reload {
		path = "/proc/self/exe" // the file, whatever has its name by now
	}
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, err)
	}
	return &Binary{name: name, fd: fd}, nil
}

// Name returns the path by which the binary was requested.
func (b *Binary) Name() string { return b.name }

// path runs the open file.
func (b *Binary) path() string { return fmt.Sprintf("/proc/self/fd/%d", b.fd) }

func (b *Binary) Close() { unix.Close(b.fd) }

// run asks it something, in a directory and with an environment; nil: ours. What it prints is the error, if it fails.
func (b *Binary) run(ctx context.Context, dir string, env []string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, b.path(), args...)
	cmd.Args[0], cmd.Dir, cmd.Env = "cohort", dir, env
	cmd.WaitDelay = time.Second
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		output := strings.TrimSpace(cmp.Or(errs.String(), out.String()))
		if exit := (*exec.ExitError)(nil); args[0] == "check" && errors.As(err, &exit) && exit.ExitCode() == 2 && output != "" {
			return nil, errors.New(output) // mistakes of the ini: each line begins with its place
		}
		return nil, fmt.Errorf("%s %s: %w: %s", b.name, strings.Join(args[:min(2, len(args))], " "), cmp.Or(ctx.Err(), err), output)
	}
	return out.Bytes(), nil
}

// versionProbe is the part of the output of `cohort version --json` that a node reads from a new binary.
type versionProbe struct {
	Version string `json:"version"`
	Handoff int    `json:"handoff"`
}

// version asks it for its version, and whether it reads what this program would leave to it.
func (b *Binary) Version(ctx context.Context) (string, error) {
	out, err := b.run(ctx, "", nil, "version", "--json")
	if err != nil {
		return "", err
	}
	var v versionProbe
	if err := json.Unmarshal(out, &v); err != nil || v.Version == "" {
		return "", fmt.Errorf("%s is no cohort: `version --json` printed %.200q", b.name, out)
	}
	if v.Handoff != Format {
		return "", fmt.Errorf("cohort %s cannot go on from here: it reads handoff format %d, and this program writes %d; restart the node instead", v.Version, v.Handoff, Format)
	}
	return v.Version, nil
}

// check has it look at the ini that it would run with, which must leave the node where it is.
func (b *Binary) Check(ctx context.Context, cfg *config.Config, process procsetup.State, args []string) error {
	out, err := b.run(ctx, process.Dir(), append(process.Environ(), ProbeEnv+"=1"), append([]string{"check", "--json"}, args...)...)
	if err != nil {
		return err
	}
	var r ConfigProbe
	if err := json.Unmarshal(out, &r); err != nil {
		return fmt.Errorf("%s is no cohort: `check --json` printed %.200q", b.name, out)
	}
	b.configFiles = r.Texts
	current := NewConfigProbe(cfg)
	var errs []error
	for _, m := range []struct{ option, next, current string }{
		{"data", process.Abs(r.Data), procsetup.State{}.Abs(current.Data)},
		{"cluster", r.Cluster, current.Cluster},
		{"cluster-advertise", r.Advertise, current.Advertise},
		{"raft-log", cmp.Or(r.RaftLog, current.RaftLog), current.RaftLog}, // earlier versions do not tell
	} {
		if m.next != m.current {
			errs = append(errs, fmt.Errorf("the ini changes %s from %q to %q, which takes a restart", m.option, m.current, m.next))
		}
	}
	if len(errs) > 0 {
		return errors.Join(errs...)
	}
	return probeListeners(ctx, cfg, r)
}

// ConfigProbe is where a node is by its ini, for the node whose next program reads it.
type ConfigProbe struct {
	Data      string `json:"data"`
	Cluster   string `json:"cluster"`
	Advertise string `json:"advertise"`
	RaftLog   string `json:"raft_log"`

	Addresses     []config.Address `json:"addresses"` // those that are new are tried
	Subscriptions string           `json:"subscriptions"`
	SocketMode    os.FileMode      `json:"socket_mode"`
	SocketOwner   *gateway.Owner   `json:"socket_owner"`

	Texts map[string][]byte `json:"texts,omitempty"` // of the files that were read, by path; only for ProbeEnv
}

// NewConfigProbe is the place that an ini gives to a node.
func NewConfigProbe(cfg *config.Config) ConfigProbe {
	log := "bolt"
	if cfg.Raft.WAL {
		log = "wal"
	}
	return ConfigProbe{
		Data: cfg.Data, Cluster: cfg.Cluster.Bind, Advertise: cfg.Cluster.Advertise, RaftLog: log, Addresses: cfg.Addresses(),
		Subscriptions: cfg.Gateway.Subscriptions.Addr, SocketMode: cfg.Gateway.SocketMode, SocketOwner: cfg.Gateway.SocketOwner,
	}
}

// probeListeners binds those that are new, for a moment: a program that could not would end the node.
func probeListeners(ctx context.Context, cfg *config.Config, r ConfigProbe) error {
	var added, kept []gateway.Listen
	for _, a := range r.Addresses {
		l := gateway.Listen{Addr: a.Addr, Where: a.Where}
		has := slices.ContainsFunc(cfg.Addresses(), func(b config.Address) bool { return a.Addr == b.Addr && a.HTTP == b.HTTP })
		if has && !l.IsGone() {
			kept = append(kept, l)
		} else {
			added = append(added, l)
		}
	}
	err := gateway.Try(ctx, gateway.Config{Listen: added, SocketMode: r.SocketMode, SocketOwner: r.SocketOwner}, kept)
	ours := cfg.Gateway.Subscriptions.Addr
	if r.Subscriptions == "" || r.Subscriptions == ours {
		return err
	}
	conn, listenErr := new(net.ListenConfig).ListenPacket(ctx, "udp", r.Subscriptions)
	switch {
	case listenErr == nil:
		conn.Close()
	case !errors.Is(listenErr, unix.EADDRINUSE) || portOf(r.Subscriptions) != portOf(ours): // else it is this program that has the port
		err = errors.Join(err, fmt.Errorf("http-subscription-server: %w", listenErr))
	}
	return err
}

func portOf(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}
