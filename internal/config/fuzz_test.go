package config

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// seeds returns the INI files of all test scripts and starter examples.
func seeds(f testing.TB) []string {
	var texts []string
	scripts, err := filepath.Glob("testdata/*.txtar")
	if err != nil {
		f.Fatal(err)
	}

	more, err := filepath.Glob("lang/testdata/*.txtar")
	if err != nil {
		f.Fatal(err)
	}

	for _, script := range append(scripts, more...) {
		archive, err := txtar.ParseFile(script)
		if err != nil {
			f.Fatal(err)
		}

		for _, file := range archive.Files {
			if file.Name == "node.ini" {
				texts = append(texts, string(file.Data))
			}
		}
	}

	for _, e := range starterExamples {
		text, err := os.ReadFile(e)
		if err != nil {
			f.Fatal(err)
		}
		texts = append(texts, string(text))
	}
	return texts
}

// FuzzConvert checks that a converted file loads to the same options, unless the conversion reports a lost line.
func FuzzConvert(f *testing.F) {
	for _, text := range seeds(f) {
		f.Add(text, byte(syntax.INI))
	}
	for _, text := range formatSeeds(f, "node.yaml") {
		f.Add(text, byte(syntax.YAML))
	}

	for _, text := range formatSeeds(f, "node.json") {
		f.Add(text, byte(syntax.JSON))
	}

	for _, lines := range []string{ // regression cases
		"for = node\nset = %(_)=n1\nendfor", "[%]uwsgi]\nnode = n1", "[uwsgi% ]\nnode = n1", "[uwsgi%]]\nnode = n1",
		"a b = 1", "base", "a% = 1\ndata = %(a)", "ini = :x\n[x]\nbase = 1", "set = set = base = /srv%% ",
		"node% = n1", "data = /srv% ", "data = /srv/%T", "home = /srv/app\nmax-fd = %(home)", "x = http\nplugins = %(x),%(x)", "set = set=x=1", "=\nset=%(_)=", "%=n", "set = a%= b",
	} {
		f.Add("[uwsgi]\n"+lines+"\n", byte(syntax.INI))
	}

	f.Add(`{"a]": {"x": 1}, "uwsgi": {}}`, byte(syntax.JSON))
	for _, text := range []string{`{"uwsgi":{"data":"\u0025n"}}`, `{"uwsgi":{"data":"a%'b"}}`, `{"uwsgi":{"data":"%x b"}}`, `{"uwsgi":{"include":"%p:x"},"x":{}}`} {
		f.Add(text, byte(syntax.JSON))
	}
	for _, text := range []string{"uwsgi:\n", "uwsgi:\n  data: a% # x\n", "uwsgi:\n  processes: %k\n  data: %d\n  node: %n%%\n"} {
		f.Add(text, byte(syntax.YAML))
	}

	f.Add("<uwsgi><data>%x</data></uwsgi>", byte(syntax.XML))
	f.Fuzz(func(t *testing.T, text string, kind byte) {
		name := map[syntax.Format]string{syntax.YAML: "node.yaml", syntax.JSON: "node.json", syntax.XML: "node.xml"}[syntax.Format(kind)]
		file := filepath.Join(t.TempDir(), cmp.Or(name, "node.ini"))
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}

		env := func(name string) (string, bool) { return "x", name == "X" }
		if _, err := Load(file, nil, env); err != nil {
			_, _ = Convert(file, env)
			return
		}

		c, err := Convert(file, env)
		if err != nil {
			t.Fatal(err)
		}

		lost := slices.ContainsFunc(c.Remarks, func(r Remark) bool { return r.Action == "lost" })
		derived := strings.Contains(text, "declare-option") || strings.Contains(text, "%(_)") // a generated name may be unknown, which is an error in [cohort]
		if !lost && (!c.Equivalent || len(c.Errors) > 0 && !derived) {
			t.Fatalf("%s\nconverts to\n%s\nwhich is not equivalent: %q", text, c.Text, c.Errors)
		}
	})
}

// formatSeeds returns the contents of all files with the given name in the test scripts of package lang.
func formatSeeds(f *testing.F, name string) (texts []string) {
	scripts, err := filepath.Glob("lang/testdata/*.txtar")
	if err != nil || len(scripts) == 0 {
		f.Fatalf("no scripts: %v", err)
	}

	for _, script := range scripts {
		archive, err := txtar.ParseFile(script)
		if err != nil {
			f.Fatal(err)
		}

		for _, file := range archive.Files {
			if file.Name == name {
				texts = append(texts, string(file.Data))
			}
		}
	}
	return texts
}

// FuzzLoad runs arbitrary file contents and arguments through the whole loader and checks invariants of the result.
func FuzzLoad(f *testing.F) {
	for _, text := range seeds(f) {
		f.Add(text, "--node n1 --cluster=127.0.0.1:7400")
	}
	f.Add("", "--set a=%(a) --strict --legion l --x -- --legion-timing l")

	f.Fuzz(func(t *testing.T, text, args string) {
		ld := newLoader(func(name string) (string, bool) { return "%(" + name + ")", len(name) == 1 })
		ld.loadText(t, text, strings.Fields(args)...)
		ld.run()
		c := checkPositions(t, ld, strings.Count(text, "\n")+1)

		for _, k := range c.Caches {
			if k.Name == "" || k.Items < 1 || k.BlockSize < 1 || k.KeySize < 1 {
				t.Fatalf("cache %+v", k)
			}
		}

		for _, l := range c.Legions {
			if l.Name == "" || (l.Secret == "") != (l.Cipher == "") || l.Valor < 0 || l.AnnounceInterval <= 0 || l.HookTimeout <= 0 {
				t.Fatalf("legion %+v", l)
			}
		}

		for _, d := range c.Daemons {
			if d.Name == "" || d.Command == "" || d.PlannedGrace() <= 0 || d.Freq < 0 {
				t.Fatalf("daemon %+v", d)
			}
		}

		if c.Node == "" || c.Data == "" || c.Cluster.Name == "" || c.Raft.ControlTimeout <= 0 && len(ld.errs) == 0 {
			t.Fatalf("config %+v", c)
		}
		c.Summary(true)
	})
}

// checkPositions checks that every error and notice has a position in the file or on the command line.
func checkPositions(t *testing.T, ld *loader, lines int) *Config {
	c, err := ld.result()
	for _, err := range flattenErrors(err) {
		var e *Error
		switch {
		case !errors.As(err, &e):
			t.Fatalf("%v has no position", err)
		case e.File == commandLine && e.Line >= 0:
		case e.File == "node.ini" && e.Line >= 0 && e.Line <= lines:
		case NamesFile([]string{e.File}) && e.Line == 0: // a missing file named on the command line
		default:
			t.Fatalf("%v has position %q:%d in a file of %d lines", err, e.File, e.Line, lines)
		}
	}

	for _, n := range c.Notices {
		if !strings.HasPrefix(n, "node.ini:") && !strings.HasPrefix(n, commandLine+": ") {
			t.Fatalf("notice without a position: %s", n)
		}
	}
	return c
}
