// Package procsetup applies the process-wide part of the configuration before a node starts: working directory,
// environment, umask, start-up hooks, and the switch from root to the configured user.
package procsetup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/jobs/hooks"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
	"github.com/cohortd/cohort/internal/sys/capability"
	"github.com/cohortd/cohort/internal/sys/startuser"
)

// State records what Apply changed, so that Restore can undo it before an upgrade, and holds the sockets that Apply
// bound.
type State struct {
	dir     string              // original working directory
	workDir string              // see WorkDir
	umask   int                 // original umask; -1 if it was not changed
	env     map[string]*string  // original values of changed variables; nil if unset
	sockets map[string]*os.File // bound before dropping privileges, or by socket activation
}

// Apply sets the working directory, environment, umask and user of the process according to cfg, and runs the start-up
// hooks between these steps. It binds the client listeners before it drops privileges. It may make paths in cfg
// absolute. Unless the process is root, programs no longer inherit its capabilities afterwards. It unsets the variables
// that supplied secrets, so that no program inherits them, however it is started.
//
// Apply changes process-wide state, so nothing else may be running yet. resumed is true after an in-place upgrade; the
// start-up hooks have then already run, and only those that change the directory are repeated.
func Apply(ctx context.Context, cfg *config.Config, resumed bool, log *slog.Logger) (s State, err error) {
	if err := capability.ConfineProcess(); err != nil {
		return s, fmt.Errorf("clear inheritable capabilities: %w", err)
	}
	if !resumed { // after an upgrade they are in the handoff
		s.sockets = gateway.ActivatedSockets()
	}

	s.dir, err = os.Getwd()
	if err != nil {
		return s, err
	}

	p := cfg.Process
	steps := cfg.Hooks
	chdirSteps := cfg.Hooks.ChdirSteps()
	if resumed {
		steps = chdirSteps
	}

	if hookChangesDir(cfg) {
		makePathsAbsolute(cfg)
	}

	os.Unsetenv(startuser.Env) // never fails; only the probe and the next binary receive it, through Environ and Restore
	s.env = map[string]*string{startuser.Env: new(startuser.EnvValue())}
	if err := s.changeEnv(p.SecretEnv); err != nil { // before the first program starts
		return s, err
	}

	if p.Owner == nil && !resumed { // after an upgrade, CheckReload has passed
		if err := checkPrograms(cfg); err != nil {
			return s, err
		}
	}

	runner := newHookRunner(cfg, log)
	if err := runner.Run(ctx, steps.Asap); err != nil {
		return s, err
	}

	s.workDir = followedPath(cfg)
	if err := enterDir(cfg); err != nil {
		return s, err
	}

	err = s.changeEnv(p.Env)
	s.umask = -1
	if p.Umask >= 0 {
		s.umask = syscall.Umask(p.Umask)
	}
	if err != nil {
		return s, err
	}

	if os.Getuid() == 0 {
		err = runner.Run(ctx, steps.AsRoot)
	} else if len(steps.AsRoot) > 0 {
		log.Warn("not running as root; skipping as-root hooks", "steps", len(steps.AsRoot))
	}
	if err == nil && p.Owner != nil {
		err = s.dropPrivileges(cfg, resumed)
	}
	if err == nil && p.Owner != nil && !resumed {
		err = checkPrograms(cfg)
	}
	if err == nil {
		followPath(cfg, s.workDir)
		err = prepareDaemonUser(cfg)
		if atomicfile.IsFull(err) { // that user can fill the file system
			log.Error("failed to create the directories for applications; free space, then run `cohort reload`", "err", err)
			err = nil
		}
	}
	if err == nil {
		err = runner.Run(ctx, steps.AsUser)
	}
	if err == nil && p.Owner != nil {
		for _, text := range UnreadableFiles(cfg, s.dir) {
			log.Warn("reloads will fail", "text", text)
		}
	}
	return s, err
}

// UnreadableFiles returns a notice for each file that loading cfg has read, but that the current user cannot read. A
// reload reads them again, starting in the directory startDir. The files of listeners and rules need no notice, because
// the node opens them after it has dropped privileges and does not start without them.
func UnreadableFiles(cfg *config.Config, startDir string) (notices []string) {
	check := func(path string, mode uint32) {
		if err := unix.Access(path, mode); err != nil {
			notices = append(notices, fmt.Sprintf("uid: a reload needs %s, which user %d cannot access: %v", path, os.Getuid(), err))
		}
	}
	check(startDir, unix.X_OK)
	files := slices.Concat(slices.Collect(maps.Keys(cfg.FileContents)), cfg.SecretFiles, cfg.ValueFiles)
	slices.Sort(files)
	for _, file := range slices.Compact(files) {
		check(file, unix.R_OK)
	}
	return notices
}

// changeEnv sets each NAME=VALUE and unsets each NAME, and records the original values.
func (s *State) changeEnv(changes []string) (err error) {
	for _, v := range changes {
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
	return err
}

// newHookRunner returns a runner for the hooks that run before the node exists.
func newHookRunner(cfg *config.Config, log *slog.Logger) hooks.Runner {
	common := daemons.Spec{Node: cfg.Node, Timing: daemons.Timing{StopGrace: cfg.StopGrace}}
	jobs := daemons.NewJobRunner(common, "", nil, log).WithLinger()
	return hooks.Runner{RunJob: jobs.Run, Log: log, WaitTimeout: cfg.Hooks.WaitTimeout}
}

// Chdir applies only the chdir option to the process and to cfg, as Apply would.
func Chdir(cfg *config.Config) error {
	followPath(cfg, followedPath(cfg))
	return enterDir(cfg)
}

// enterDir changes to the directory of the chdir option, if it is set. It first makes the affected paths in cfg absolute.
func enterDir(cfg *config.Config) error {
	if cfg.Process.Dir == "" {
		return nil
	}
	makePathsAbsolute(cfg)
	if err := os.Chdir(cfg.Process.Dir); err != nil {
		return fmt.Errorf("chdir: %w", err)
	}
	return nil
}

// followedPath returns the value for State.WorkDir. Call it before enterDir.
func followedPath(cfg *config.Config) string {
	dir := cfg.Process.Dir
	later := cfg.Hooks.ChdirSteps()
	switch {
	case dir == "" || len(later.AsRoot)+len(later.AsUser) > 0:
		return ""
	case filepath.IsAbs(dir):
		return dir
	}
	return absolute(".") + "/" + dir // not cleaned: ".." after a link is the parent of its target
}

// followPath makes each daemon enter dir, a result of followedPath, whenever it starts. Otherwise a daemon would inherit the
// release of its guardian, after a link was switched or the directory was replaced. Call it as the node's user: if that
// cannot reach dir, as below a private parent, the daemons keep inheriting it.
func followPath(cfg *config.Config, dir string) {
	if _, err := os.Stat(dir); err != nil {
		return
	}

	for i, d := range cfg.Daemons {
		// The guardian looks for a relative pidfile in its own directory.
		if !filepath.IsAbs(d.ProcAttr.Dir) && (d.Pidfile == "" || filepath.IsAbs(d.Pidfile)) {
			cfg.Daemons[i].ProcAttr.Dir = dir + "/" + d.ProcAttr.Dir // not cleaned: ".." is the parent of the target
		}
	}
}

func hookChangesDir(cfg *config.Config) bool {
	steps := cfg.Hooks.ChdirSteps()
	return len(steps.Asap)+len(steps.AsRoot)+len(steps.AsUser) > 0
}

// ResolvePolicyPaths makes the paths of a swapped policy absolute where Apply would have done so.
func (s State) ResolvePolicyPaths(cfg *config.Config) {
	if cfg.Process.Dir != "" || hookChangesDir(cfg) {
		resolveFiles(sniFiles(cfg), s.Abs)
	}
}

// makePathsAbsolute resolves the data directory and the TLS file paths against the current directory, so that they stay
// valid after a chdir.
func makePathsAbsolute(cfg *config.Config) {
	files := []*string{&cfg.Data, &cfg.Gateway.SNIDir.Path}
	add := func(t *gateway.TLS) { files = append(files, &t.Cert, &t.Key, &t.ClientCA) }
	for i := range cfg.Gateway.Listen {
		if t := cfg.Gateway.Listen[i].TLS; t != nil {
			add(t)
		}
	}

	if t := cfg.API.Listen.TLS; t != nil {
		add(t)
	}

	resolveFiles(append(files, sniFiles(cfg)...), absolute)
}

func sniFiles(cfg *config.Config) (files []*string) {
	for i := range cfg.Gateway.SNI {
		t := &cfg.Gateway.SNI[i].TLS
		files = append(files, &t.Cert, &t.Key, &t.ClientCA)
	}
	return files
}

// resolveFiles passes each path that is not empty through abs. It keeps the "!" of a client CA.
func resolveFiles(files []*string, abs func(string) string) {
	for _, file := range files {
		if name, required := strings.CutPrefix(*file, "!"); name != "" {
			*file = abs(name)
			if required {
				*file = "!" + *file
			}
		}
	}
}

// CheckAsOwner permanently drops root privileges to the configured user, and then checks that the gateway's files are
// still readable. Later checks in this process also run as that user. It does nothing if the process is not root or no
// user is configured.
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

	all := cfg.Gateway
	if cfg.API.Listen.TLS != nil {
		all.Listen = append(slices.Clone(all.Listen), cfg.API.Listen)
	}

	if err = all.Check(); err != nil { // the check may have passed as root
		err = fmt.Errorf("%w (checked as user %d, which the node runs as)", err, o.UID)
	}
	return err
}

// dropPrivileges binds the client listeners, creates the directories of the data and the app socket, and permanently
// switches to the configured user.
func (s *State) dropPrivileges(cfg *config.Config, resumed bool) error {
	o, groups, err := resolveOwner(*cfg.Process.Owner)
	switch {
	case err != nil:
		return err
	case os.Getuid() == o.UID && os.Getgid() == o.GID:
		return nil
	case os.Getuid() != 0:
		return fmt.Errorf("uid, gid: only root can switch to user %d and group %d; start the node as root or as that user. %s",
			o.UID, o.GID, daemonUserAdvice)
	}

	if cfg.Gateway.SocketOwner == nil {
		cfg.Gateway.SocketOwner = &o
	}

	if !resumed { // after an upgrade they are inherited
		s.sockets, err = gateway.Bind(context.Background(), cfg.Gateway, s.sockets, slog.New(slog.DiscardHandler))
		if err != nil {
			return err
		}
	}

	if _, err := os.Stat(cfg.Data); errors.Is(err, os.ErrNotExist) {
		if err := errors.Join(makeParents(cfg.Data), os.MkdirAll(cfg.Data, 0o700), os.Chown(cfg.Data, o.UID, o.GID)); err != nil {
			return fmt.Errorf("create data directory: %w", err)
		}
	}

	if dir := filepath.Dir(cfg.API.AppSocket); cfg.API.AppSocket != "" && os.Mkdir(dir, 0o755) == nil { // the listener reports a failure
		if err := errors.Join(os.Chmod(dir, 0o755), os.Chown(dir, o.UID, o.GID)); err != nil {
			return fmt.Errorf("app-socket: %w", err)
		}
	}

	if err := setCredentials(o, append(groups, cfg.Process.Groups...)); err != nil {
		return err
	}
	if _, err := os.Stat(cfg.Data); err != nil {
		return fmt.Errorf("user %d cannot reach the data directory: %w; set data to a directory that this user can reach", o.UID, err)
	}
	return nil
}

// makeParents creates the missing parent directories of path. They stay owned by root, so every user may traverse them
// regardless of the umask.
func makeParents(path string) error {
	parent := filepath.Dir(filepath.Clean(path))
	if _, err := os.Stat(parent); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := makeParents(parent); err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(parent, 0o755), os.Chmod(parent, 0o755))
}

func setCredentials(o gateway.Owner, groups []int) error {
	if err := errors.Join(syscall.Setgroups(groups), syscall.Setgid(o.GID), syscall.Setuid(o.UID)); err != nil {
		return fmt.Errorf("uid, gid: switch to user %d and group %d: %w", o.UID, o.GID, err)
	}
	return nil
}

// resolveOwner fills in an unset UID with the current user and an unset GID with that user's primary group. It also
// returns all groups of the user.
func resolveOwner(o gateway.Owner) (gateway.Owner, []int, error) {
	if o.UID < 0 {
		o.UID = os.Getuid()
	}

	u, err := user.LookupId(strconv.Itoa(o.UID))
	if err != nil {
		if o.GID < 0 {
			return o, nil, fmt.Errorf("uid: cannot look up the group of user %d; set gid", o.UID)
		}
		return o, []int{o.GID}, nil
	}

	if o.GID < 0 {
		o.GID, _ = strconv.Atoi(u.Gid) // always numeric on Linux
	}

	groups := []int{o.GID}
	ids, _ := u.GroupIds() // on error, use only the primary group
	for _, id := range ids {
		if n, err := strconv.Atoi(id); err == nil && !slices.Contains(groups, n) {
			groups = append(groups, n)
		}
	}
	return o, groups, nil
}

// Restore resets the working directory, environment and umask to their values before Apply; privileges cannot be
// regained, so it sets [startuser.Env] instead. Call it before an upgrade, because the new binary interprets the same
// arguments, possibly with a different configuration.
func (s State) Restore() {
	os.Chdir(s.dir) // upgrade.Binary.Check has already run in this directory
	for name, old := range s.env {
		if old != nil {
			os.Setenv(name, *old) // the value was valid before
		} else {
			os.Unsetenv(name) // never fails
		}
	}
	if s.umask >= 0 {
		syscall.Umask(s.umask)
	}
}

// Environ returns the environment as it would be after Restore.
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

// Abs resolves path against the working directory that the process had before Apply. The zero State uses the current
// directory.
func (s State) Abs(path string) string {
	if filepath.IsAbs(path) || s.dir == "" {
		return absolute(path)
	}
	return filepath.Join(s.dir, path)
}

// CheckReload checks that a running node could switch to cfg without a restart. The calling process must have the
// privileges of that node. The user and group cannot change, and the isolation that the daemons require must be
// available, as must the capabilities and interfaces of the floating IPs. The node must be able to find and stop the
// programs. CheckReload creates the directories of daemons-uid.
func CheckReload(cfg *config.Config) error {
	var errs []error
	if cfg.Process.Owner != nil {
		o, _, err := resolveOwner(*cfg.Process.Owner)
		if err == nil && (o.UID != os.Getuid() || o.GID != os.Getgid()) {
			err = fmt.Errorf("uid, gid: the node runs as user %d and group %d; changing them requires a restart. %s",
				os.Getuid(), os.Getgid(), daemonUserAdvice)
		}
		errs = append(errs, err)
	}
	return errors.Join(append(errs, daemons.CheckIsolation(cfg.Daemons), cfg.CheckVIPHost(), checkPrograms(cfg), prepareDaemonUser(cfg))...)
}

func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// Dir returns the working directory that the process had before Apply.
func (s State) Dir() string { return s.dir }

// WorkDir returns the absolute path of the chdir option, with its symbolic links unresolved. Programs enter it to follow a
// switched link. It is empty if the option is not set, or if a later hook changes the directory.
func (s State) WorkDir() string { return s.workDir }

// Sockets returns the listening sockets, by address, that were bound before privileges were dropped or that the service
// manager passed in.
func (s State) Sockets() map[string]*os.File { return s.sockets }
