package config

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config/syntax"
)

func TestOptionTableIsWellFormed(t *testing.T) {
	rows := buildOptionTable(newLoader(nil))
	names := map[string]bool{}
	for _, o := range rows {
		for _, name := range append(slices.Clone(o.aliases), o.name) {
			if names[name] {
				t.Errorf("option %s is defined twice", name)
			}
			if k := lookupUWSGIOption(name); k.class != classUnknown {
				t.Errorf("option %s is both implemented and listed in uwsgiGroups", name)
			}
			names[name] = true
		}

		if !slices.Contains(Groups(), o.group) || o.set == nil {
			t.Errorf("option %s has group %q, set %v", o.name, o.group, o.set != nil)
		}
		if argument, what, found := o.splitHelp(); o.kind != kindBool && o.kind != kindBare && !found || what == "" || strings.Contains(what, "\n") {
			t.Errorf("option %s has the help %q %q", o.name, argument, what)
		}
	}
}

// Common uWSGI options have the expected class, and every listed option has a valid name and a reason.
func TestUWSGIOptionsAreClassified(t *testing.T) {
	for name, want := range map[string]uwsgiClass{
		"touch-signal": classPassed, "spooler": classPassed, "pam": classUnsupported, "tuntap-router": classUnsupported, "snmp": classIgnored,
		"thunder-lock": classPassed, "py-autoreload": classIgnored, "cheaper": classPassed, "gevent": classPassed, "multicast-loop": classIgnored,
		"lua": classUnsupported, "fiber": classPassed, "perl-local-lib": classPassed, "php-docroot": classUnsupported, "emperor": classUnsupported, "zerg": classUnsupported, "namespace": classUnsupported, "symcall": classUnsupported,
		"offload-threads": classNoOp, "cluster-join": classUnknown, "": classUnknown,
	} {
		if got := lookupUWSGIOption(name); got.class != want {
			t.Errorf("lookupUWSGIOption(%q) = class %d, want %d", name, got.class, want)
		}
	}

	for name, o := range uwsgiOptions() {
		if o.class == classPassed && regexp.MustCompile(`socket|http|daemon|[ug]id$|^ini|^exec|worker-exec|tracebacker|^call|server`).MatchString(name) {
			t.Errorf("%s is passed to uwsgi, but may listen, daemonize or change the user", name)
		}
		if o.class == classUnknown || !syntax.IsName(name) || (o.class == classIgnored || o.class == classUnsupported) && o.reason == "" {
			t.Errorf("lookupUWSGIOption(%q) = %+v", name, o)
		}
	}
}

func TestHelpAndMarkdownListAllOptions(t *testing.T) {
	var help, markdown bytes.Buffer
	Help(&help, Search())
	Markdown(&markdown)
	UnimplementedMarkdown(&markdown)

	for _, o := range buildOptionTable(newLoader(nil)) {
		if !strings.Contains(help.String(), "--"+o.name+"\n") && !strings.Contains(help.String(), "--"+o.name+" ") {
			t.Errorf("Help does not have %s", o.name)
		}
		for _, name := range append(slices.Clone(o.aliases), o.name) {
			if !strings.Contains(markdown.String(), "`"+name+"`") {
				t.Errorf("Markdown does not have %s", name)
			}
		}
	}

	for name := range uwsgiOptions() {
		if !strings.Contains(markdown.String(), "`"+name+"`") {
			t.Errorf("Markdown does not have %s", name)
		}
	}

	for _, want := range []string{
		"| `cluster-role` | `voter\\|client` | the value client makes this node a gateway node, which has a copy of the cluster's state but does not count toward the quorum. Default: voter |",
		"| `cluster-join`‡ |", "| `error-route-status`† |", "| `log-json` | boolean |",
	} {
		if !strings.Contains(markdown.String(), want) {
			t.Errorf("Markdown does not have %s", want)
		}
	}
}

func TestSearch(t *testing.T) {
	for words, want := range map[string]string{
		"legion-quorum":  "legion-quorum supported",
		"set-ph":         "set-placeholder supported",
		"jwsgi":          "jwsgi unsupported",
		"cheaper":        "cheaper ignored",
		"quorum VOTES":   "legion-quorum supported",
		"old secret":     "cluster-old-secret supported,cluster-old-secret-file supported,legion-old-secret supported",
		"caches cache2":  "cache2 supported",
		"nothing at all": "",
	} {
		var got []string
		for _, o := range Search(strings.Fields(words)...) {
			got = append(got, o.Name+" "+o.Disposition)
		}
		if strings.Join(got, ",") != want {
			t.Errorf("Search(%s) = %q, want %s", words, got, want)
		}
	}

	for _, o := range Search("legions") {
		if o.Group != "legions" {
			t.Errorf("Search(legions) gives %+v", o)
		}
	}
}
