package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/proxy"
)

// App is a program that is kept running beside the node, and gets the requests below a prefix.
type App struct {
	Name    string
	Touch   string            // a file: when it is touched, new processes take the place of the old ones; empty: none
	Sockets map[string]string // where each process listens, by the name of its daemon
}

// app is an App as the ini has it: daemons with a socket each, and the mount that leads there.
type app struct {
	entry
	name, command, proto, prefix, ready, touch string

	instances int
}

// mostInstances is how many processes an application may have. Each has a guardian, of some 3 MB.
const mostInstances = 100

// setApp keeps the app until the data directory is known, where its sockets are.
func (r *daemonParser) setApp(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return fmt.Errorf("%w; a comma of the command itself needs a backslash before it", err)
	}
	a := app{entry: e, proto: "http", prefix: "/"}
	instances := "1"
	keys := map[string]*string{
		"name": &a.name, "cmd": &a.command, "proto": &a.proto, "mount": &a.prefix, "ready": &a.ready, "touch": &a.touch, "instances": &instances,
	}
	for _, p := range pairs {
		field, ok := keys[p.key]
		if !ok {
			return fmt.Errorf("%q is none of name, cmd, proto, mount, ready, instances and touch", p.key)
		}
		*field = p.value
	}
	if a.instances, err = parseCount(instances, 1, mostInstances); err != nil {
		return fmt.Errorf("instances: %w", err)
	}
	if err := a.check(); err != nil {
		return err
	}
	r.apps = append(r.apps, a)
	return nil
}

func (a app) check() error {
	switch {
	case !syntax.IsName(a.name):
		return errors.New("it needs name=NAME, of letters, digits, and . - _")
	case a.command == "":
		return errors.New("it needs cmd=COMMAND")
	case !slices.Contains([]string{"http", "uwsgi", "fastcgi", "scgi"}, a.proto):
		return fmt.Errorf("proto %q is none of http, uwsgi, fastcgi and scgi", a.proto)
	case a.ready != "" && a.proto != "http":
		return fmt.Errorf("ready is for proto=http: who speaks %s gets requests once it listens", a.proto)
	case a.ready != "" && (a.ready[0] != '/' || strings.ContainsFunc(a.ready, func(c rune) bool { return c <= ' ' || c == 0x7f })):
		return fmt.Errorf("ready=%s is no path of a URL: write /PATH", a.ready)
	}
	return nil
}

// mostSocket is how long the path of a unix socket may be (unix(7)).
const mostSocket = 107

func (r *daemonParser) finishApps() {
	for _, a := range r.apps {
		if err := r.finishApp(a); err != nil {
			r.fail(a.place, fmt.Errorf("%s: %w", a.key, err))
		}
	}
}

func (r *daemonParser) finishApp(a app) error {
	all := App{Name: a.name, Touch: a.touch, Sockets: map[string]string{}}
	m := gateway.Mount{Prefix: a.prefix, Where: a.place.String(), Own: &proxy.ManagedApp{Ready: a.ready}}
	for i := range a.instances {
		name := instance(a.name, i)
		socket, err := r.addInstance(a, name)
		if err != nil {
			return err
		}
		all.Sockets[name] = socket
		if i == 0 {
			m.Target = a.proto + ":" + socket
		} else {
			m.Own.More = append(m.Own.More, socket)
		}
	}
	r.config.Gateway.Mounts = append(r.config.Gateway.Mounts, m)
	r.config.Apps = append(r.config.Apps, all)
	return nil
}

// instance names the processes of a program: the first has its name.
func instance(name string, i int) string {
	if i == 0 {
		return name
	}
	return fmt.Sprintf("%s-%d", name, i+1)
}

// socket is the path of a socket in the data directory, as it may stand in a command.
func (r *daemonParser) socket(name string) (string, error) {
	path, err := filepath.Abs(filepath.Join(r.config.Data, name))
	switch {
	case err != nil:
		return "", err
	case len(path) > mostSocket:
		return "", fmt.Errorf("the path of its socket has %d characters and may have %d: %s: choose a shorter directory with data", len(path), mostSocket, path)
	case strings.ContainsAny(path, " \t,:;&|<>()$`\\\"'*?[]#~{}!"):
		return "", fmt.Errorf("its socket is %s, which a shell would not take for one name: choose another directory with data", path)
	}
	return path, nil
}

// addInstance adds the daemon of one process of an application, and says where that listens.
func (r *daemonParser) addInstance(a app, name string) (string, error) {
	if r.hasDaemon(name) {
		return "", fmt.Errorf("there is a daemon %q already: give this one another name", name)
	}
	socket, err := r.socket("app-" + name)
	if err != nil {
		return "", err
	}
	// A socket that a killed program has left would keep the next one from listening.
	command := "export COHORT_SOCKET=" + socket + "; rm -f " + socket + "; " + strings.ReplaceAll(a.command, "%(sock)", socket)
	if err := r.addDaemon(a.entry, "", command); err != nil {
		return "", err
	}
	d := r.lastDaemon()
	d.Name, d.Group = name, a.name
	return socket, nil
}
