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

// appSpec is an App as the ini has it: daemons with a socket each, and the mount that leads there.
type appSpec struct {
	entry
	name, command, proto, prefix, ready, touch string

	instances int
}

// maxInstances is how many processes an application may have. Each has a guardian, of some 3 MB.
const maxInstances = 100

// setApp keeps the app until the data directory is known, where its sockets are.
func (p *daemonParser) setApp(e entry) error {
	pairs, err := parsePairs(e.value)
	if err != nil {
		return fmt.Errorf("%w; a comma of the command itself needs a backslash before it", err)
	}
	a := appSpec{entry: e, proto: "http", prefix: "/"}
	instances := "1"
	keys := map[string]*string{
		"name": &a.name, "cmd": &a.command, "proto": &a.proto, "mount": &a.prefix, "ready": &a.ready, "touch": &a.touch, "instances": &instances,
	}
	for _, kv := range pairs {
		field, ok := keys[kv.key]
		if !ok {
			return fmt.Errorf("%q is none of name, cmd, proto, mount, ready, instances and touch", kv.key)
		}
		*field = kv.value
	}
	if a.instances, err = parseIntInRange(instances, 1, maxInstances); err != nil {
		return fmt.Errorf("instances: %w", err)
	}
	if err := a.check(); err != nil {
		return err
	}
	p.apps = append(p.apps, a)
	return nil
}

func (a appSpec) check() error {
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

// maxSocketPath is how long the path of a unix socket may be (unix(7)).
const maxSocketPath = 107

func (p *daemonParser) finishApps() {
	for _, a := range p.apps {
		if err := p.finishApp(a); err != nil {
			p.fail(a.position, fmt.Errorf("%s: %w", a.key, err))
		}
	}
}

func (p *daemonParser) finishApp(a appSpec) error {
	all := App{Name: a.name, Touch: a.touch, Sockets: map[string]string{}}
	m := gateway.Mount{Prefix: a.prefix, Where: a.position.String(), Own: &proxy.ManagedApp{Ready: a.ready}}
	for i := range a.instances {
		name := instanceName(a.name, i)
		socket, err := p.addInstance(a, name)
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
	p.config.Gateway.Mounts = append(p.config.Gateway.Mounts, m)
	p.config.Apps = append(p.config.Apps, all)
	return nil
}

// instanceName names the processes of a program: the first has its name.
func instanceName(name string, i int) string {
	if i == 0 {
		return name
	}
	return fmt.Sprintf("%s-%d", name, i+1)
}

// socketPath is the path of a socket in the data directory, as it may stand in a command.
func (p *daemonParser) socketPath(name string) (string, error) {
	path, err := filepath.Abs(filepath.Join(p.config.Data, name))
	switch {
	case err != nil:
		return "", err
	case len(path) > maxSocketPath:
		return "", fmt.Errorf("the path of its socket has %d characters and may have %d: %s: choose a shorter directory with data", len(path), maxSocketPath, path)
	case strings.ContainsAny(path, " \t,:;&|<>()$`\\\"'*?[]#~{}!"):
		return "", fmt.Errorf("its socket is %s, which a shell would not take for one name: choose another directory with data", path)
	}
	return path, nil
}

// addInstance adds the daemon of one process of an application, and says where that listens.
func (p *daemonParser) addInstance(a appSpec, name string) (string, error) {
	if p.hasDaemon(name) {
		return "", fmt.Errorf("there is a daemon %q already: give this one another name", name)
	}
	socket, err := p.socketPath("app-" + name)
	if err != nil {
		return "", err
	}
	// A socket that a killed program has left would keep the next one from listening.
	command := "export COHORT_SOCKET=" + socket + "; rm -f " + socket + "; " + strings.ReplaceAll(a.command, "%(sock)", socket)
	if err := p.addDaemon(a.entry, "", command); err != nil {
		return "", err
	}
	d := p.lastDaemon()
	d.Name, d.Group = name, a.name
	return socket, nil
}
