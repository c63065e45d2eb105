package config

import (
	"os"
	"slices"
	"testing"
	"time"
)

func loadWithVariables(t *testing.T, ini string, variables ...string) (*Config, error) {
	t.Chdir(t.TempDir())
	saved := startEnvironment
	t.Cleanup(func() { startEnvironment = saved })
	startEnvironment = variables
	for name, text := range map[string]string{"node.ini": ini, "base.ini": "socket-timeout = 3\n"} {
		if err := os.WriteFile(name, []byte("[uwsgi]\n"+text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return Load("node.ini", nil, os.LookupEnv)
}

func TestVariablesSetOptionsThatFileOverrides(t *testing.T) {
	t.Setenv("UWSGI_MAX_VARS", "5") // as if set by the env option
	t.Setenv("UWSGI_LEVEL", "2")
	c, err := loadWithVariables(t, "harakiri = 7\nenv = B=%(colour)-%(app)-$(UWSGI_LEVEL)\n",
		"UWSGI_HARAKIRI=9", "UWSGI_HTTP_SOCKET=127.0.0.1:8080", "UWSGI_ENV=A=1", "UWSGI_COLOUR=red", "UWSGI_APP=shop", "UWSGI_LEVEL=2",
		"UWSGI_INI=base.ini", "UWSGI_MASTER=", "UWSGI_RELOADS=1", "UWSGI_HARAKIRO=1", "HARAKIRI=x")
	if err != nil {
		t.Fatal(err)
	}

	g := c.Gateway
	if c.Router.Harakiri != 7*time.Second || len(g.Listen) != 1 || g.SocketTimeout != 3*time.Second || g.MaxVars != 0 {
		t.Errorf("harakiri %v, listeners %v, socket-timeout %v, max-vars %d", c.Router.Harakiri, g.Listen, g.SocketTimeout, g.MaxVars)
	}
	if want := []string{"A=1", "B=red-shop-2"}; !slices.Equal(c.Process.Env, want) {
		t.Errorf("env = %q, want %q", c.Process.Env, want)
	}
	if want := []string{`$UWSGI_HARAKIRO: unknown option "harakiro"; did you mean harakiri?`}; !slices.Equal(c.Notices, want) {
		t.Errorf("notices = %q, want %q", c.Notices, want)
	}
}

func TestInvalidVariableIsNamedInError(t *testing.T) {
	_, err := loadWithVariables(t, "", "UWSGI_MAX_VARS=many")
	if want := `$UWSGI_MAX_VARS: max-vars: "many" is not a number from 1 to 65536`; err == nil || err.Error() != want {
		t.Errorf("Load = %v, want %s", err, want)
	}
}
