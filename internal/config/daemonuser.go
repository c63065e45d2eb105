package config

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

const daemonsUID = "daemons-uid"

// RunRoot holds the RunDir of each node that has daemons-uid. packaging/cohort.tmpfiles creates it. It is not below the
// directory of the app socket, which containers mount.
const RunRoot = "/run/cohort-daemons"

// DaemonUser is the value of daemons-uid.
type DaemonUser struct {
	Name       string              // as configured; empty if the option is not set
	Where      string              // "file:line" of the option
	Credential *syscall.Credential // nil if programs run as the node's user
}

func (p *daemonParser) setDaemonUser(e entry) error {
	credential, err := lookupCredential(e.value, "")
	if err != nil {
		return err
	}
	p.config.DaemonUser = DaemonUser{Name: e.value, Where: e.position.String(), Credential: credential}
	return nil
}

// finishDaemonUser compares daemons-uid with the node's user. It must run before the paths of sockets are chosen.
func (p *daemonParser) finishDaemonUser() {
	c := p.config
	user := c.DaemonUser.Credential
	if user == nil {
		return
	}

	nodeUID := os.Geteuid()
	hasUID := c.Process.Owner != nil && c.Process.Owner.UID >= 0
	if hasUID {
		nodeUID = c.Process.Owner.UID
	}
	if int(user.Uid) == nodeUID { // needs no capability, and restarts no program
		c.DaemonUser.Credential = nil
		return
	}
	if hasUID && nodeUID != 0 {
		p.fail(p.seen[daemonsUID], errors.New("daemons-uid: a node that has switched to uid cannot start programs as another user; remove uid and gid"))
	}

	p.userEnv[user] = userEnv(c.DaemonUser.Name)
	c.Gateway.CGI.User = user
	c.Gateway.CGI.Env = slices.Concat(c.appSocketEnv(), c.Gateway.CGI.Env)
}

// isDaemonUser reports whether a program with the credential user, which may be nil, runs as the user of daemons-uid.
func (c *Config) isDaemonUser(user *syscall.Credential) bool {
	return user != nil && c.DaemonUser.Credential != nil && user.Uid == c.DaemonUser.Credential.Uid
}

// appSocketEnv returns the variable that directs the Python modules and `cohort lock` to the app socket, if there is one.
func (c *Config) appSocketEnv() []string {
	if c.API.AppSocket == "" {
		return nil
	}
	return []string{"COHORT_APP_SOCKET=" + c.API.AppSocket}
}

// cgiAction matches the value of a rule that runs a CGI script.
var cgiAction = regexp.MustCompile(`^(\S+\s+)?cgi(helper)?:`)

// noticeNodeUser adds a notice if code that serves requests can read the cluster secret, unless the operator has chosen that.
func (p *daemonParser) noticeNodeUser() {
	c := p.config
	if c.DaemonUser.Name != "" || c.Cluster.Bind == "" {
		return
	}

	advice := "create a user for it, and set daemons-uid = USER"
	if c.Cluster.Client {
		advice = "run it on a voter with daemons-uid = USER, or outside cohort"
	}
	notice := func(at position, what string) {
		p.noticeOnce(daemonsUID, at, "%s runs as the node's user, so it can read the cluster secret and control the node; %s. "+
			"To accept the risk, name the node's user in daemons-uid", what, advice)
	}

	for _, d := range c.Daemons {
		if slices.ContainsFunc(c.Apps, func(a App) bool { return a.Name == d.Name }) {
			notice(p.definedAt[d.Where], "application "+d.Name)
		}
	}
	if len(c.Gateway.CGI.Dirs) > 0 {
		notice(p.seen["cgi"], "a CGI script")
	}
	if c.Gateway.CGI.Docroot {
		notice(p.seen["cgi-from-docroot"], "a CGI script")
	}
	for _, s := range c.Options {
		if strings.Contains(s.Name, "route") && cgiAction.MatchString(s.value) {
			notice(position{File: s.File, Line: s.Line}, "a CGI script")
		}
	}
}

// RunDir returns the absolute path of the directory in which the node keeps the Python loader and the sockets of mules. That is
// the data directory, unless the programs have a user of their own.
func (c *Config) RunDir() string {
	data, _ := filepath.Abs(c.Data) // a node does not start without a working directory
	if c.DaemonUser.Credential == nil {
		return data
	}
	sum := sha256.Sum256([]byte(data))
	return fmt.Sprintf("%s/%x", RunRoot, sum[:6])
}

// AppDir returns the absolute path of the directory in which applications create their sockets.
func (c *Config) AppDir() string {
	if c.DaemonUser.Credential == nil {
		return c.RunDir()
	}
	return filepath.Join(c.RunDir(), strconv.Itoa(int(c.DaemonUser.Credential.Uid)))
}
