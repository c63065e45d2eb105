// Package procsetup applies the process-wide part of the configuration before a node starts: working directory,
// environment, umask, start-up hooks, and the switch from root to the configured user.
package procsetup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/hooks"
)

// State is what Apply has done that New must know.
type State struct {
	dir     string              // where the process was before
	umask   int                 // of before; -1: it was not changed
	env     map[string]*string  // variables of env and unenv, as they were before; nil: not at all
	sockets map[string]*os.File // that were bound by another user, or by a service manager
}

// Apply makes this process what the ini wants of it: where it is, what its environment has, and who it is. The addresses
// of clients are bound before it gives rights away. Nothing else may run yet. resumed says that an earlier program of this
// process has done so: then the commands of the start have run.
func Apply(ctx context.Context, cfg *config.Config, resumed bool, log *slog.Logger) (s State, err error) {
	if !resumed { // else the earlier program has taken them
		s.sockets = gateway.Activated()
	}
	if s.dir, err = os.Getwd(); err != nil {
		return s, err
	}
	p, steps, chdirSteps := cfg.Process, cfg.Phases, cfg.Phases.Moves()
	if resumed {
		steps = chdirSteps
	}
	if len(chdirSteps.Asap)+len(chdirSteps.AsRoot)+len(chdirSteps.AsUser) > 0 {
		makePathsAbsolute(cfg)
	}
	runner := newHookRunner(cfg, log)
	if err := runner.Do(ctx, steps.Asap); err != nil {
		return s, err
	}
	if err := Chdir(cfg); err != nil {
		return s, err
	}
	s.env = map[string]*string{}
	for _, v := range p.Env {
		name, value, ok := strings.Cut(v, "=")
		if _, seen := s.env[name]; !seen {
			s.env[name] = nil
			if old, had := os.LookupEnv(name); had {
				s.env[name] = &old
			}
		}
		if ok {
			err = errors.Join(err, os.Setenv(name, value))
		} else {
			err = errors.Join(err, os.Unsetenv(name))
		}
	}
	s.umask = -1
	if p.Umask >= 0 {
		s.umask = syscall.Umask(p.Umask)
	}
	if err != nil {
		return s, err
	}
	if os.Getuid() == 0 {
		err = runner.Do(ctx, steps.AsRoot)
	} else if len(steps.AsRoot) > 0 {
		log.Warn("the node was not started by root, so what is to be done as root is passed over", "steps", len(steps.AsRoot))
	}
	if err == nil && p.Owner != nil {
		err = s.dropPrivileges(cfg, resumed)
	}
	if err == nil {
		err = runner.Do(ctx, steps.AsUser)
	}
	return s, err
}

// newHookRunner does steps before there is a node.
func newHookRunner(cfg *config.Config, log *slog.Logger) hooks.Doer {
	common := daemons.Charge{Node: cfg.Node, Timing: daemons.Timing{StopGrace: cfg.StopGrace}}
	return hooks.Doer{Run: daemons.NewRunner(common, "", nil, log).Run, Log: log, Patience: cfg.Phases.Patience}
}

// Chdir goes to the directory of chdir, if there is one.
func Chdir(cfg *config.Config) error {
	if cfg.Process.Dir == "" {
		return nil
	}
	makePathsAbsolute(cfg)
	if err := os.Chdir(cfg.Process.Dir); err != nil {
		return fmt.Errorf("chdir: %w", err)
	}
	return nil
}

// makePathsAbsolute makes names absolute that were read where the process has started, or that name the place of the node.
func makePathsAbsolute(cfg *config.Config) {
	files := []*string{&cfg.Data, &cfg.Gateway.SNIDir.Path}
	add := func(t *gateway.TLS) { files = append(files, &t.Cert, &t.Key, &t.ClientCA) }
	for i := range cfg.Gateway.Listen {
		if t := cfg.Gateway.Listen[i].TLS; t != nil {
			add(t)
		}
	}
	for i := range cfg.Gateway.SNI {
		add(&cfg.Gateway.SNI[i].TLS)
	}
	for _, file := range files {
		if name, required := strings.CutPrefix(*file, "!"); name != "" {
			*file = absolute(name)
			if required {
				*file = "!" + *file
			}
		}
	}
}

// CheckAsOwner has a process of root go on with the rights that a node of this ini keeps, and says what they are not enough for.
// Check then finds unreadable what the node would.
func CheckAsOwner(cfg *config.Config) error {
	if cfg.Process.Owner == nil || os.Getuid() != 0 {
		return nil
	}
	o, groups, err := resolveOwner(*cfg.Process.Owner)
	if err == nil {
		err = setCredentials(o, append(groups, cfg.Process.Groups...))
	}
	if err != nil {
		return err
	}
	if err = cfg.Gateway.Check(); err != nil { // root could read it all
		err = fmt.Errorf("%w, as user %d, who the node becomes", err, o.UID)
	}
	return err
}

// dropPrivileges binds the sockets, and gives the rights of root away for good.
func (s *State) dropPrivileges(cfg *config.Config, resumed bool) error {
	o, groups, err := resolveOwner(*cfg.Process.Owner)
	switch {
	case err != nil:
		return err
	case os.Getuid() == o.UID && os.Getgid() == o.GID:
		return nil
	case os.Getuid() != 0:
		return fmt.Errorf("uid, gid: only root can become user %d of group %d: start the node as that user", o.UID, o.GID)
	}
	if cfg.Gateway.SocketOwner == nil {
		cfg.Gateway.SocketOwner = &o
	}
	if !resumed { // else they are bound
		if s.sockets, err = gateway.Bind(context.Background(), cfg.Gateway, s.sockets, slog.New(slog.DiscardHandler)); err != nil {
			return err
		}
	}
	if _, err := os.Stat(cfg.Data); errors.Is(err, os.ErrNotExist) {
		if err := errors.Join(os.MkdirAll(cfg.Data, 0o700), os.Chown(cfg.Data, o.UID, o.GID)); err != nil {
			return fmt.Errorf("make the data directory: %w", err)
		}
	}
	return setCredentials(o, append(groups, cfg.Process.Groups...))
}

func setCredentials(o gateway.Owner, groups []int) error {
	if err := errors.Join(syscall.Setgroups(groups), syscall.Setgid(o.GID), syscall.Setuid(o.UID)); err != nil {
		return fmt.Errorf("uid, gid: become user %d of group %d: %w", o.UID, o.GID, err)
	}
	return nil
}

// resolveOwner fills in what the ini does not say: the user as it is, and the groups that the user has.
func resolveOwner(o gateway.Owner) (gateway.Owner, []int, error) {
	if o.UID < 0 {
		o.UID = os.Getuid()
	}
	u, err := user.LookupId(strconv.Itoa(o.UID))
	if err != nil {
		if o.GID < 0 {
			return o, nil, fmt.Errorf("uid: nobody knows the group of user %d: name it with gid", o.UID)
		}
		return o, []int{o.GID}, nil
	}
	if o.GID < 0 {
		o.GID, _ = strconv.Atoi(u.Gid) // numbers on this system
	}
	groups := []int{o.GID}
	ids, _ := u.GroupIds() // who is not listed is in no other
	for _, id := range ids {
		if n, err := strconv.Atoi(id); err == nil && !slices.Contains(groups, n) {
			groups = append(groups, n)
		}
	}
	return o, groups, nil
}

// Restore makes the process what it was before, but for its rights, for the program that comes next: it reads the same arguments, and
// perhaps another ini.
func (s State) Restore() {
	os.Chdir(s.dir) //nolint:errcheck // the next program was asked there already, see program.check
	for name, old := range s.env {
		if old != nil {
			os.Setenv(name, *old) //nolint:errcheck // it has had this value before
		} else {
			os.Unsetenv(name) //nolint:errcheck // never fails
		}
	}
	if s.umask >= 0 {
		syscall.Umask(s.umask)
	}
}

// Environ is the environment that Restore leaves.
func (s State) Environ() []string {
	env := slices.DeleteFunc(os.Environ(), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		_, ours := s.env[name]
		return ours
	})
	for name, old := range s.env {
		if old != nil {
			env = append(env, name+"="+*old)
		}
	}
	return env
}

// Abs is a path as it was meant where the process has started.
func (s State) Abs(path string) string {
	if filepath.IsAbs(path) || s.dir == "" {
		return absolute(path)
	}
	return filepath.Join(s.dir, path)
}

// CheckReload says what keeps this process, which has the rights of a running node, from going on as that node with another ini.
func CheckReload(cfg *config.Config) error {
	var errs []error
	if cfg.Process.Owner != nil {
		o, _, err := resolveOwner(*cfg.Process.Owner)
		if err == nil && (o.UID != os.Getuid() || o.GID != os.Getgid()) {
			err = fmt.Errorf("uid, gid: the node runs as user %d of group %d, and to change that takes a restart", os.Getuid(), os.Getgid())
		}
		errs = append(errs, err)
	}
	return errors.Join(append(errs, daemons.CheckIsolation(cfg.Daemons))...)
}

func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// Dir returns the working directory that the process had before Apply.
func (s State) Dir() string { return s.dir }

// Sockets returns the listening sockets, by address, that were bound before privileges were dropped or that the service
// manager passed in.
func (s State) Sockets() map[string]*os.File { return s.sockets }
