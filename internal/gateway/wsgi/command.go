package wsgi

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Kind names a WSGI server. The empty Kind selects the first one that is installed.
type Kind string

// The supported servers.
const (
	Gunicorn Kind = "gunicorn"
	UWSGI    Kind = "uwsgi"
)

// Server is an installed WSGI server.
type Server struct {
	Kind         Kind
	Path         string
	InVirtualenv bool
}

// FindServer looks for the server in the virtualenv, and then in the directories of path, which has the format of
// $PATH. In each of the two, gunicorn comes before uwsgi. The error says how to install a server.
func (a *App) FindServer(path string) (Server, error) {
	kinds := []Kind{Gunicorn, UWSGI}
	if a.Server != "" {
		kinds = []Kind{a.Server}
	}
	var venv []string
	if a.Virtualenv != "" {
		venv = []string{filepath.Join(a.Virtualenv, "bin")}
	}
	for i, dirs := range [][]string{venv, filepath.SplitList(path)} {
		for _, kind := range kinds {
			for _, dir := range dirs {
				if file, err := filepath.Abs(filepath.Join(dir, string(kind))); dir != "" && err == nil && isExecutable(file) {
					return Server{Kind: kind, Path: file, InVirtualenv: i == 0}, nil
				}
			}
		}
	}
	wanted := cmp.Or(string(a.Server), "gunicorn or uwsgi")
	if a.Virtualenv != "" {
		return Server{}, fmt.Errorf("cannot find %s in %s or on PATH; install it with: %s install %s", wanted, venv[0], filepath.Join(venv[0], "pip"), kinds[0])
	}
	packages := map[Kind]string{Gunicorn: "gunicorn", UWSGI: "uwsgi-core uwsgi-plugin-python3"}
	return Server{}, fmt.Errorf("cannot find %s on PATH; install it with: pip install %s (or: apt install %s)", wanted, kinds[0], packages[kinds[0]])
}

func isExecutable(file string) bool {
	info, err := os.Stat(file)
	return err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0
}

// StopSignal returns the signal that makes the server finish its requests and exit. The guardian sends it to the whole
// process group.
func (s Server) StopSignal() syscall.Signal {
	if s.Kind == UWSGI {
		return uwsgiStopSignal
	}
	return syscall.SIGTERM
}

// uwsgiStopSignal is a signal that uWSGI does not use. It ignores SIGHUP and SIGTERM while it starts, so those can be
// lost. This one terminates a process that is still starting, and uwsgiStopHooks handles it afterwards.
const uwsgiStopSignal = syscall.SIGPWR

// uwsgiStopHooks returns the options that make uWSGI finish its requests and exit on uwsgiStopSignal. Each hook installs
// a C function as a signal handler.
func uwsgiStopHooks() []string {
	handle := func(s syscall.Signal, function string) string { return fmt.Sprintf("unix_signal:%d %s", s, function) }
	return []string{
		// The master sends SIGHUP to each worker, which then finishes its requests.
		"--hook-master-start", handle(uwsgiStopSignal, "gracefully_kill_them_all"),
		// uwsgi.reload() sends SIGHUP to the master, which would execute itself again.
		"--hook-master-start", handle(syscall.SIGHUP, "gracefully_kill_them_all"),
		// A replacement worker inherits the master's handlers, and installs its own only after it has loaded the application.
		"--hook-post-fork", handle(syscall.SIGHUP, "_exit"),
		// A worker that accepts requests waits for the master's SIGHUP. getpid serves as a handler that does nothing.
		"--hook-accepting", handle(uwsgiStopSignal, "getpid"),
	}
}

// hides reports whether a variable is kept from the server, which would read it as a setting. The loader restores it for
// the application. PORT needs no hiding, because --bind overrides any value.
func (s Server) hides(name string) bool {
	return s.Kind == Gunicorn && slices.Contains([]string{"GUNICORN_CMD_ARGS", "WEB_CONCURRENCY", "FORWARDED_ALLOW_IPS"}, name)
}

// HiddenEnv returns the variables to add to the server's environment so that the loader can restore those that
// [App.Command] hides from the server. environ is the environment that the command inherits.
func (s Server) HiddenEnv(environ []string) (env []string) {
	for _, v := range environ {
		if name, _, _ := strings.Cut(v, "="); s.hides(name) {
			env = append(env, "COHORT_HIDDEN_"+v)
		}
	}
	return env
}

// Protocol returns the upstream protocol that the server speaks on its socket.
func (s Server) Protocol() string {
	if s.Kind == UWSGI {
		return "uwsgi"
	}
	return "http"
}

// Command returns the command line that runs the applications under s. It removes the UWSGI_* variables of environ,
// the environment that the command inherits: they configure the node, and uWSGI would also read them as its options.
// It also removes the variables that gunicorn would read; see [Server.HiddenEnv].
func (a *App) Command(s Server, environ []string) []string {
	var unset []string
	for _, v := range environ {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "UWSGI_") || s.hides(name) {
			unset = append(unset, name)
		}
	}
	slices.Sort(unset)
	var args []string
	if len(unset) > 0 {
		args = []string{"/usr/bin/env"}
	}
	for _, name := range slices.Compact(unset) {
		args = append(args, "-u", name)
	}
	args = append(args, s.Path)
	if s.Kind == UWSGI {
		return append(args, a.uwsgiArgs(s)...)
	}
	return append(args, a.gunicornArgs()...)
}

const entryPoint = "cohort_loader:application"

func (a *App) gunicornArgs() []string {
	args := []string{
		"--config", filepath.Join(a.Dir, gunicornConfigFile), "--pythonpath", a.Dir, "--bind", "unix:" + a.Socket,
		"--workers", strconv.Itoa(max(a.Processes, 1)), "--threads", strconv.Itoa(max(a.Threads, 1)),
		"--timeout", "0", "--graceful-timeout", strconv.Itoa(ceilSeconds(a.Mercy)), // the loader enforces harakiri
	}
	if !a.Lazy {
		args = append(args, "--preload")
	}
	if a.MaxRequests > 0 {
		args = append(args, "--max-requests", strconv.Itoa(a.MaxRequests), "--max-requests-jitter", strconv.Itoa(a.MaxRequestsDelta))
	}
	return append(args, entryPoint)
}

func (a *App) uwsgiArgs(s Server) []string {
	var args []string
	if !s.InVirtualenv { // distributions build Python as a plugin; if it is built in, uWSGI only logs a warning
		args = []string{"--plugin", "python3"}
	}
	args = append(args,
		"--master", "--die-on-term", "--need-app", "--single-interpreter", "--enable-threads", "--disable-logging",
		"--ignore-script-name", "--buffer-size", "65535", "--max-vars", "4096",
		"--post-buffering", "65536", // closing a socket with an unread body would reset it and truncate the response
		"--socket", a.Socket, "--pythonpath", a.Dir, "--module", entryPoint,
		"--processes", strconv.Itoa(max(a.Processes, 1)), "--worker-reload-mercy", strconv.Itoa(ceilSeconds(a.Mercy)),
	)
	args = append(args, uwsgiStopHooks()...)
	if a.Threads > 1 {
		args = append(args, "--threads", strconv.Itoa(a.Threads))
	}
	if a.Virtualenv != "" {
		args = append(args, "--virtualenv", a.Virtualenv)
	}
	if a.Lazy {
		args = append(args, "--lazy-apps")
	}
	if a.MaxRequests > 0 {
		args = append(args, "--max-requests", strconv.Itoa(a.MaxRequests))
	}
	return args
}

func ceilSeconds(d time.Duration) int { return int((d + time.Second - 1) / time.Second) }

// loaderSettings is the JSON value of COHORT_WSGI, which the loader reads.
type loaderSettings struct {
	Version    int      `json:"version"`
	Mounts     []Mount  `json:"mounts"`
	Callable   string   `json:"callable"`
	Virtualenv string   `json:"virtualenv,omitempty"`
	PythonPath []string `json:"pythonpath,omitempty"`
	Imports    []string `json:"imports,omitempty"`
	Argv       []string `json:"argv,omitempty"`
	NeedApp    bool     `json:"need_app,omitempty"`

	Caches       []string `json:"caches,omitempty"`
	DirAfterLoad string   `json:"dir_after_load,omitempty"`
}

// Env returns the variables to add to the server's environment.
func (a *App) Env() []string {
	settings, _ := json.Marshal(loaderSettings{ // strings and numbers always encode
		Version: 1, Mounts: a.Mounts, Callable: cmp.Or(a.Callable, "application"),
		Virtualenv: a.Virtualenv, PythonPath: a.PythonPath, Imports: a.Imports, Argv: strings.Fields(a.Argv),
		NeedApp: a.Required, Caches: a.Caches, DirAfterLoad: a.DirAfterLoad,
	})
	env := []string{"COHORT_WSGI=" + string(settings), "PYTHONUNBUFFERED=1"}
	if a.Locale != "" {
		env = append(env, "LC_ALL="+a.Locale)
	}
	return env
}
