package config

import (
	"fmt"
	"slices"
	"strings"
)

// applicationOptions lists the unsupported uWSGI options that define an application, or the way in which requests reach it,
// or a quota. A conversion that drops one has lost a part of the application.
var applicationOptions = strings.Fields(`
asgi early-psgi eval gccgo-load glusterfs-mount go-load gridfs-mount ini-paste ini-paste-logged jwsgi lua mono-app pecan php-app
php-docroot pump pypy-ini-paste pypy-paste pypy-wsgi pypy-wsgi-file python-raw rados-mount rails rails3 ring-app servlet symcall
v8-jsgi web3 wsgi-lite worker-mount fastcgi-nph-socket scgi-nph-socket webdav-quota webdav-home-quota ` + scriptListenerNames + " " + subscriptionNames)

// remarkDropped adds the remark for a line that was commented out.
func (c *converter) remarkDropped(e entry, reason string) {
	action := "dropped"
	if slices.Contains(applicationOptions, e.key) {
		action = "lost"
		c.lostApplication = true
	}
	c.addRemark(e.Line, e.key, action, reason)
}

// appLine returns the app option that replaces e, a module or wsgi-file option written as line. It returns false if e
// is another option, or if the replacement could change the meaning of the file. The line then stays, and still works.
func (c *converter) appLine(e entry, line string) (string, bool) {
	o := c.options[e.key]
	parser := c.parsers.appServer
	key, value, _ := strings.Cut(line, "=")
	_, server := c.config.appServer()
	switch {
	case !slices.Contains(moduleKeys, e.key) || strings.TrimSpace(key) != e.key:
		return "", false
	case c.moduleOptions != 1: // these options override or complement each other, but app options do not
		return "", false
	case c.input.Referenced[e.key] || c.mentions.Names[e.key]: // a placeholder refers to it
		return "", false
	case server == nil || server.Name != pythonAppName || parser.name != "":
		return "", false
	}

	inEffect := slices.ContainsFunc(parser.mounts, func(m appServerMount) bool {
		return m.entry.position == position{File: c.file.Name, Line: e.Line} && !strings.ContainsAny(m.entry.value+value, `,\`)
	})
	return "app = " + pythonAppValue(o.name, strings.TrimLeft(value, " \t")), inEffect
}

func pythonAppValue(option, value string) string {
	return fmt.Sprintf("name=%s,%s=%s", pythonAppName, option, value)
}

// isSameSetting reports whether converted has the same effect as original.
func isSameSetting(original, converted Setting) bool {
	if converted.Name == "app" && original.Name != "app" {
		return converted.value == pythonAppValue(original.Name, original.value)
	}
	return original.Name == converted.Name && original.value == converted.value
}
