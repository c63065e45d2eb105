package config

import (
	"regexp"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/wsgi"
)

// backgroundCommand matches a shell command whose last part runs in the background.
var backgroundCommand = regexp.MustCompile(`[^&\\]&\s*$`)

// noticeDifferences adds a notice for each option of a [uwsgi] section whose visible effect in this configuration differs
// from the one that it has in uWSGI. Other sections were written for cohort.
func (ld *loader) noticeDifferences(entries []entry) {
	var has uwsgiFeatures
	for _, e := range entries {
		if !e.placeholder {
			has.router = has.router || slices.Contains(httpRouterListeners, e.key)
			has.socket = has.socket || slices.Contains([]string{"http-socket", "http11-socket", "https-socket"}, e.key)
			has.manageScriptName = has.manageScriptName || (e.key == "manage-script-name" && parseBool(e.value))
		}
	}

	for _, e := range entries {
		if o, isOption := ld.options[e.key]; !isOption || e.placeholder || e.section != "uwsgi" || (o.kind == kindBool && !parseBool(e.value)) {
			continue
		}
		if text := ld.difference(e, has); text != "" {
			ld.noticeOnce("difference "+e.key, e.position, "%s: %s", e.key, text)
		}
	}
}

// uwsgiFeatures records the parts of a configuration that determine the effect of other options in uWSGI. There, the two
// kinds of HTTP listener belong to different processes, with separate options.
type uwsgiFeatures struct {
	router bool // http and the other listeners of the HTTP router
	socket bool // http-socket and the other listeners of the workers

	manageScriptName bool
}

// difference returns how the effect of e differs from uWSGI's, or "".
func (ld *loader) difference(e entry, has uwsgiFeatures) string {
	const headerRequired = "connections without a PROXY protocol header are rejected, whereas uWSGI accepts them"
	switch e.key {
	case "enable-proxy-protocol":
		if has.router {
			return headerRequired + "; it also applies to http and https, unlike in uWSGI"
		}
		return headerRequired
	case "http-enable-proxy-protocol":
		if has.router {
			return headerRequired
		}
		return "has no effect without http or https, as in uWSGI; for http-socket, use enable-proxy-protocol"
	case "http-modifier1", "http-modifier2":
		if has.socket {
			return "also applies to http-socket, unlike in uWSGI"
		}
	case "http-to", "http-var":
		if has.socket && has.router {
			return "also applies to http-socket, unlike in uWSGI"
		}
	case "http-socket-modifier1", "http-socket-modifier2":
		if has.router {
			return "also applies to http and https, unlike in uWSGI"
		}
	case "chdir2":
		if ld.parsers.appServer.defined() && (len(ld.config.Rules) > 0 || ld.seen["cgi"] != position{}) {
			return "applies only to the application, unlike in uWSGI; relative paths in routing rules and cgi do not depend on it"
		}
	case "mount":
		if !has.manageScriptName && slices.ContainsFunc(ld.parsers.appServer.mounts, func(m appServerMount) bool {
			return m.entry.position == e.position && m.entry.key == e.key && m.entry.value == e.value && m.Prefix != ""
		}) {
			return "the application is selected by the path, and its prefix moves from PATH_INFO to SCRIPT_NAME; " +
				"uWSGI does this only with manage-script-name = true"
		}
	case "cgi":
		return "scripts inherit only PATH and the locale and time zone variables, unlike in uWSGI; pass others with env = NAME=$(NAME)"
	case "hook-post-fork":
		if !ld.parsers.appServer.defined() {
			return "runs once in the node, whereas uWSGI runs it in every worker"
		}
	case "exec-asap", "exec-as-root", "exec-as-user", "exec-pre-app", "exec-post-app":
		if backgroundCommand.MatchString(e.value) {
			return "a process left in the background is killed, unlike in uWSGI; use attach-daemon"
		}
	case "cache2":
		if language := ld.parsers.appServer.app.Language; language != wsgi.Python {
			return "the cache functions of a " + language.String() + " application cannot use this cache, unlike in uWSGI"
		}

		pairs, _ := parsePairs(e.value) // setCache reports the error
		asInUWSGI := slices.ContainsFunc(pairs, func(kv keyValue) bool {
			return kv.key == "store" || (kv.key == "scope" && kv.value == "node")
		})
		if ld.parsers.appServer.defined() && !asInUWSGI {
			return "items survive a restart, so the application reads old values after a deployment, unlike in uWSGI; " +
				"clear the cache when you deploy, or add scope=node"
		}
	case "add-cache-item":
		key, _, _ := strings.Cut(e.value, "=")
		name, _, named := strings.Cut(key, " ")
		for _, c := range ld.config.Caches {
			if c.Name != name && named {
				continue
			}
			if c.NodeLocal {
				break
			}
			return "the item survives a restart and is not replaced, so a changed value has no effect, unlike in uWSGI; " +
				"delete the item first, or add scope=node to cache " + c.Name
		}
	}
	return ""
}
