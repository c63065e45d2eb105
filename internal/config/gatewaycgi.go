package config

import (
	"errors"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/cgi"
)

// cgiOptions returns the option definitions for CGI scripts.
func (p *gatewayParser) cgiOptions() []option {
	g := &p.config.Gateway
	return []option{
		{
			name: "cgi",
			help: "[/MOUNT=]DIRECTORY|SCRIPT: run these CGI scripts for the requests that select the CGI handler. Select it with " +
				"http-socket-modifier1 = 9, or in a rule with setmodifier1:9. Experimental",
			kind: kindList,
			set:  p.setCGI,
		},
		{
			name:    "cgi-helper",
			aliases: []string{"cgi-map-helper"},
			help:    "EXTENSION=COMMAND: the interpreter for CGI scripts with this extension",
			kind:    kindList,
			set:     p.setCGIHelper,
		},
		{name: "cgi-index", help: "NAME: index script to run for a directory", kind: kindList, set: appendString(&g.CGI.Index)},
		{
			name:        "cgi-allowed-ext",
			help:        "EXTENSION: run only scripts with this extension; others get 403",
			defaultText: "all",
			kind:        kindList,
			set:         appendString(&g.CGI.AllowedExt),
		},
		{
			name: "cgi-from-docroot",
			help: "look for CGI scripts in the request variable DOCUMENT_ROOT instead of the directories of the cgi option. A reverse " +
				"proxy or the action setdocroot: sets that variable",
			kind: kindBool,
			set:  setBool(&g.CGI.Docroot),
		},
		{
			name: "cgi-safe",
			help: "DIRECTORY: allow symlinks in CGI directories to point into this directory",
			kind: kindList,
			set:  appendString(&g.CGI.Safe),
		},
		{
			name: "cgi-unset",
			help: "NAME: remove this variable from the environment of CGI scripts",
			kind: kindList,
			set:  appendString(&g.CGI.Unset),
		},
		{
			name:        "cgi-timeout",
			help:        "TIME: how long a script may produce no output, after which the response is 504",
			defaultText: "60s",
			set:         setPositiveDuration(&g.CGI.Timeout),
		},
	}
}

func (p *gatewayParser) setCGI(e entry) error {
	mount, path, ok := strings.Cut(e.value, "=")
	if !ok {
		mount, path = "", e.value
	}
	p.config.Gateway.CGI.Dirs = append(p.config.Gateway.CGI.Dirs, cgi.Dir{Mount: mount, Path: path, Where: e.position.String()})
	return nil
}

func (p *gatewayParser) setCGIHelper(e entry) error {
	ext, command, ok := strings.Cut(e.value, "=")
	if !ok {
		return errors.New("expected EXTENSION=COMMAND")
	}
	p.config.Gateway.CGI.Helpers = append(p.config.Gateway.CGI.Helpers, cgi.Helper{Ext: ext, Command: command})
	return nil
}
