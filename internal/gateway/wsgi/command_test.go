package wsgi

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestFindServerPrefersUWSGIThatLoadsPython(t *testing.T) {
	for _, tt := range []struct {
		installed string
		app       App
		want      string // the end of the path or of the error
	}{
		{"a/gunicorn b/uwsgi", App{}, "b/uwsgi"},
		{"a/uwsgi b/gunicorn", App{Server: Gunicorn}, "b/gunicorn"},
		{"no-python/uwsgi b/gunicorn", App{}, "b/gunicorn"},
		{"no-python/uwsgi b/gunicorn", App{Server: UWSGI}, "no-python/uwsgi"},
		{"venv/bin/uwsgi a/uwsgi", App{Virtualenv: "venv"}, "venv/bin/uwsgi"},
		{"venv/bin/gunicorn venv/lib/python3.11/site-packages/x a/uwsgi", App{Virtualenv: "venv"}, "a/uwsgi"},
		{"venv/bin/gunicorn venv/lib/python3.12/site-packages/x a/uwsgi", App{Virtualenv: "venv"}, "venv/bin/gunicorn"},
		{"venv/bin/gunicorn venv/lib/pypy3.11/site-packages/x a/uwsgi", App{Virtualenv: "venv"}, "venv/bin/gunicorn"},
		{"venv/lib/python3.12/x a/uwsgi b/gunicorn", App{Virtualenv: "venv"}, "version of the virtualenv; install it with: venv/bin/pip install gunicorn"},
		{"venv/lib/python3.12/x a/uwsgi", App{Virtualenv: "venv", Server: UWSGI}, "venv/bin/pip install uwsgi"},
		{"venv/lib/python3.10/x venv/lib/python3.11/x a/uwsgi", App{Virtualenv: "venv"}, "a/uwsgi"},
		{"venv/lib/python3.11/x b/gunicorn", App{Virtualenv: "venv"}, "b/gunicorn"},
		{"venv/lib/python3.12/x a/gunicorn", App{Virtualenv: "venv"}, "a/gunicorn"}, // a wrapper script
		{"gunicorn", App{}, "pip install gunicorn (or: apt install gunicorn)"},
		{"a/gunicorn", App{Virtualenv: "venv", Server: UWSGI}, "venv/bin/pip install uwsgi"},
	} {
		t.Chdir(t.TempDir())
		if err := errors.Join(os.WriteFile("python3.11", nil, 0o700), os.Symlink("python3.11", "python3")); err != nil {
			t.Fatal(err)
		}

		for file := range strings.FieldsSeq(tt.installed) {
			if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
				t.Fatal(err)
			}
			script := "#!/bin/sh\ncase $0 in */no-python/*) exit 1; esac; echo 3.11.2\n"
			if file == "b/gunicorn" {
				script = "#! ./python3 -s\n"
			}

			if err := os.WriteFile(file, []byte(script), 0o700); err != nil {
				t.Fatal(err)
			}
		}

		s, err := tt.app.FindServer(":no-python:a:b")
		got := s.Path
		if err != nil {
			got = err.Error()
		}
		if !strings.HasSuffix(got, tt.want) {
			t.Errorf("with %s, %+v finds %q, want %q", tt.installed, tt.app, got, tt.want)
		}
	}
}

func TestCommandPassesWorkerOptions(t *testing.T) {
	tuned := App{Processes: 4, Threads: 3, Lazy: true, MaxRequests: 50, MaxRequestsDelta: 5, Mercy: time.Minute}
	for _, tt := range []struct {
		kind    Kind
		app     App
		want    []string
		notWant string
	}{
		{Gunicorn, App{}, []string{"--workers 1", "--timeout 0", "--preload"}, "--max-requests"},
		{Gunicorn, tuned, []string{"--workers 4", "--threads 3", "--graceful-timeout 60", "--max-requests 50", "--max-requests-jitter 5"}, "--preload"},
		{UWSGI, App{}, []string{"--processes 1"}, "--lazy-apps"},
		{UWSGI, tuned, []string{"--processes 4", "--threads 3", "--worker-reload-mercy 60", "--max-requests 50", "--lazy-apps"}, "delta"},
	} {
		got := strings.Join(tt.app.Command(Server{Kind: tt.kind, Path: string(tt.kind)}, nil), " ") + " "
		for _, want := range tt.want {
			if !strings.Contains(got, " "+want+" ") || strings.Contains(got, tt.notWant) {
				t.Errorf("command = %s, want %s and no %s", got, want, tt.notWant)
			}
		}
	}
}

// A worker that starts after an upgrade reads the settings of the previous version with the loader of the new one.
func TestLoaderSettingsFormatIsStable(t *testing.T) {
	a := App{
		Mounts:     []Mount{{Module: "m"}, {Prefix: "/f", File: "f.py", Callable: "app"}},
		Virtualenv: "venv", PythonPath: []string{"lib"}, Imports: []string{"i"}, Argv: "a b", Caches: []string{"name=c"},
		Required: true,
	}
	const want = `COHORT_WSGI={"version":1,"mounts":[{"prefix":"","module":"m"},{"prefix":"/f","file":"f.py","callable":"app"}],` +
		`"callable":"application","virtualenv":"venv","pythonpath":["lib"],"imports":["i"],"argv":["a","b"],"need_app":true,"caches":["name=c"]}`
	if got := a.Env()[0]; got != want {
		t.Errorf("Env()[0] = %s, want %s", got, want)
	}
}
