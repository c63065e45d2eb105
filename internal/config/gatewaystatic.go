package config

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/static"
)

// staticOptions returns the option definitions for static files, except for expiresOptions.
func (p *gatewayParser) staticOptions() []option {
	g := &p.config.Gateway
	config := &g.Static
	rows := []option{
		{
			name: "static-map",
			help: "/PREFIX=DIRECTORY: serve GET and HEAD requests for the paths under PREFIX from this directory",
			kind: kindList,
			set:  p.setStaticMap(false),
		},
		{
			name: "static-map2",
			help: "/PREFIX=DIRECTORY: like static-map, but keep PREFIX as part of the file path",
			kind: kindList,
			set:  p.setStaticMap(true),
		},
		{
			name:    "check-static",
			aliases: []string{"static-check"},
			help:    "DIRECTORY: serve a GET or HEAD request from this directory if its path names a file there",
			kind:    kindList,
			set:     appendString(&config.CheckDirs),
		},
		{
			name: "check-static-docroot",
			help: "like check-static, but the directory is the request variable DOCUMENT_ROOT, which a reverse proxy or the action " +
				"setdocroot: sets",
			kind: kindBool,
			set:  setBool(&config.Docroot),
		},
		{
			name: "static-skip-ext",
			help: "EXTENSION: never serve paths with this extension as static files",
			kind: kindList,
			set:  appendString(&config.SkipExt),
		},
		{name: "static-index", help: "NAME: index file to serve for a directory", kind: kindList, set: appendString(&config.Index)},
		{
			name: "static-safe",
			help: "DIRECTORY: allow symlinks in static directories to point into this directory",
			kind: kindList,
			set:  appendString(&config.Safe),
		},
		{
			name:        "static-cache",
			help:        "SIZE: memory for caching static files of up to 64K; 0 disables the cache",
			defaultText: "32M",
			set:         p.setStaticCache,
		},
		{
			name:    "mimefile",
			aliases: []string{"mime-file"},
			help:    "FILE: additional content types, in the format of /etc/mime.types",
			kind:    kindList,
			set:     appendString(&g.MimeFiles),
		},
		{
			name:        "honour-range",
			help:        "serve requests for a part of a file (the Range header). With honour-range = no, the whole file is always sent",
			kind:        kindBool,
			defaultText: "yes",
			set:         p.setHonourRange,
		},
		{
			name:    "fileserve-mode",
			aliases: []string{"file-serve-mode"},
			help: "x-sendfile|nginx: let the reverse proxy in front of this node send files. cohort names the file in a response " +
				"header, which is X-Sendfile with the value x-sendfile, and X-Accel-Redirect with the value nginx",
			set: p.setFileServeMode,
		},
		{
			name: "static-gzip-all",
			help: "serve a precompressed NAME.br, NAME.zst or NAME.gz instead of NAME to clients that accept it",
			kind: kindBool,
			set:  setBool(&config.Precompressed.All),
		},
		{
			name: "static-gzip",
			help: "REGEX: like static-gzip-all, for files whose path on disk matches",
			kind: kindList,
			set:  appendString(&config.Precompressed.Regexes),
		},
		{
			name:    "static-gzip-dir",
			aliases: []string{"static-gzip-prefix"},
			help:    "DIRECTORY: like static-gzip-all, for files under this directory",
			kind:    kindList,
			set:     appendString(&config.Precompressed.Dirs),
		},
		{
			name:    "static-gzip-ext",
			aliases: []string{"static-gzip-suffix"},
			help:    "EXTENSION: like static-gzip-all, for files with this extension",
			kind:    kindList,
			set:     appendString(&config.Precompressed.Exts),
		},
	}

	for i := range rows {
		rows[i].policy = rows[i].name != "static-cache"
	}
	return rows
}

// expiresOptions returns the definitions of the static-expires options.
func (p *gatewayParser) expiresOptions() []option {
	var rows []option
	for _, o := range []struct{ name, help string }{
		{"static-expires", "REGEX SECONDS: set the Expires header to SECONDS from now, for static files whose path on disk matches"},
		{"static-expires-uri", "REGEX SECONDS: like static-expires, but match the request's path and query string (REQUEST_URI)"},
		{"static-expires-path-info", "REGEX SECONDS: like static-expires, but match the request's path (PATH_INFO)"},
		{"static-expires-type", "TYPE=SECONDS: like static-expires, but match the content type"},
	} {
		rows = append(rows,
			option{name: o.name, help: o.help, kind: kindList, policy: true, set: p.setExpires(o.name, false)},
			option{
				name:   o.name + "-mtime",
				help:   o.help[:strings.Index(o.help, ":")] + ": like " + o.name + ", but count from the file's modification time",
				kind:   kindList,
				policy: true,
				set:    p.setExpires(o.name, true),
			})
	}
	return rows
}

func (p *gatewayParser) setStaticMap(whole bool) func(entry) error {
	return func(e entry) error {
		prefix, dir, ok := strings.Cut(e.value, "=")
		if !ok {
			return errors.New("expected /PREFIX=DIRECTORY")
		}
		m := static.Map{Prefix: prefix, Dir: dir, KeepPrefix: whole, Where: e.position.String()}
		p.config.Gateway.Static.Maps = append(p.config.Gateway.Static.Maps, m)
		return nil
	}
}

func (p *gatewayParser) setStaticCache(e entry) error {
	if e.value == "0" {
		p.config.Gateway.Static.CacheBytes = -1
		return nil
	}
	return setSize(&p.config.Gateway.Static.CacheBytes, maxStaticCacheSize)(e)
}

// setFileServeMode parses fileserve-mode. As in uWSGI, an unknown mode means that cohort sends the files itself.
func (p *gatewayParser) setFileServeMode(e entry) error {
	switch strings.ToLower(e.value) {
	case "x-sendfile", "xsendfile":
		p.config.Gateway.Static.Mode = "x-sendfile"
	case "nginx", "x-accel-redirect", "xaccelredirect":
		p.config.Gateway.Static.Mode = "nginx"
	default:
		p.notice(e.position, "%s: unknown mode %q has no effect, so cohort sends files itself; the modes are x-sendfile and nginx",
			e.key, e.value)
	}
	return nil
}

func (p *gatewayParser) setHonourRange(e entry) error {
	p.config.Gateway.Static.IgnoreRange = !parseBool(e.value)
	return nil
}

func (p *gatewayParser) setExpires(of string, mtime bool) func(entry) error {
	return func(e entry) error {
		separator := " "
		if strings.HasSuffix(of, "-type") {
			separator = "="
		}

		subject, number, found := strings.CutLast(e.value, separator)
		if !found {
			return fmt.Errorf("%q must end with %q and a number of seconds", e.value, separator)
		}

		seconds, err := parseIntInRange(number, 0, 1<<31-1)
		if err != nil {
			return err
		}

		x := static.Expires{
			Option:  of,
			Pattern: strings.TrimRight(subject, " \t"),
			Seconds: seconds,
			Mtime:   mtime,
			Where:   e.position.String(),
		}
		p.config.Gateway.Static.Expires = append(p.config.Gateway.Static.Expires, x)
		return nil
	}
}
