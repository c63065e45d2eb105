package config

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
)

// TestConvertScripts converts the first file of each script and compares the output, remarks and errors with the
// expected ones.
func TestConvertScripts(t *testing.T) {
	eachScript(t, "testdata/convert/*.txtar", func(t *testing.T, s script) {
		archive, part := s.Archive, s.files
		c, err := Convert(archive.Files[0].Name+strings.TrimSpace(part["section"]), func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}

		var remarks strings.Builder
		for _, r := range c.Remarks {
			remarks.WriteString(position{File: archive.Files[0].Name, Line: r.Line}.String() + ": " + r.Option + ": " + r.Action + ": " + r.Reason + "\n")
		}
		got := []txtar.File{{Name: "converted", Data: []byte(c.Text)}, {Name: "remarks", Data: []byte(remarks.String())}, {Name: "errors", Data: []byte(joinLines(c.Errors))}}
		if !c.Equivalent && len(c.Errors) == 0 && part["differs"] == "" {
			t.Errorf("the output is not equivalent to the input:\n%s", c.Text)
		}
		if *update {
			archive.Files = slices.DeleteFunc(archive.Files, func(f txtar.File) bool {
				return slices.ContainsFunc(got, func(g txtar.File) bool { return g.Name == f.Name })
			})
			archive.Files = append(archive.Files, got...)
			if err := os.WriteFile(s.path, txtar.Format(archive), 0o644); err != nil {
				t.Fatal(err)
			}
			return
		}

		for _, g := range got {
			if string(g.Data) != part[g.Name] {
				t.Errorf("%s is\n%swant\n%s", g.Name, g.Data, part[g.Name])
			}
		}
	})
}

// A file converted alone in one environment keeps its meaning in another environment and when another file includes it.
func TestConvertPreservesMeaningInOtherEnvironments(t *testing.T) {
	for name, tt := range map[string]struct{ old, main string }{
		"placeholder name from a variable":   {"[uwsgi]\nport-prod = 80\nport-dev = 8080\nhttp-socket = :%(port-$(STAGE))\n", ""},
		"included file":                      {"[uwsgi]\nbase = /srv\n", "[uwsgi]\ninclude = common.ini\ndata = %(base)/x\n"},
		"conditional section":                {"[uwsgi]\nif-env = PROD\nini = :prod\nendif =\n[prod]\njunk = 1\ndata = %(dat)/x\ndat = /srv\n", ""},
		"conditional section with file name": {"[cohort]\nif-env = PROD\nini = common.ini:prod\nendif =\n[prod]\nprocesses = 4\nnode = n1\n", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			write := func(file, text string) {
				if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			lookupEnv := func(name string) (string, bool) { return "prod", name == "STAGE" || name == "PROD" }
			file := "common.ini"
			write(file, tt.old)
			if tt.main != "" {
				file = "main.ini"
				write(file, tt.main)
			}

			was, err := Load(file, nil, lookupEnv)
			if err != nil {
				t.Fatal(err)
			}

			c, err := Convert("common.ini", func(name string) (string, bool) { return "dev", name == "STAGE" })
			if err != nil || len(c.Errors) > 0 || !c.Equivalent {
				t.Fatalf("Convert = %+v, %v", c, err)
			}

			write("common.ini", c.Text)
			now, err := Load(file, nil, lookupEnv)
			if err != nil || !slices.EqualFunc(was.Options, now.Options, func(a, b Setting) bool { return a.Name == b.Name && a.value == b.value }) {
				t.Errorf("%s\nconverts to\n%s\nwhich loads as %v, want %v (%v)", tt.old, c.Text, now.Options, was.Options, err)
			}
		})
	}
}

// A file with a syntax error must not be converted as if it were empty.
func TestConvertReportsSyntaxErrors(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("a.yaml", []byte("uwsgi:\n  node: [\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if c, err := Convert("a.yaml", os.LookupEnv); err != nil || len(c.Errors) == 0 {
		t.Errorf("Convert = %+v, %v", c, err)
	}
}

func joinLines(lines []string) (text string) {
	for _, l := range lines {
		text += l + "\n"
	}
	return text
}
