package external

import (
	"strings"
	"testing"
)

func TestScriptsListsWhatCommandExecutes(t *testing.T) {
	for command, want := range map[string]string{
		"/srv/hook --log /var/log/app":              "/srv/hook",
		"A=1 nice -n 5 timeout 10s ./hook >/tmp/o":  "./hook",
		"flock -w 5 /run/app.lock /srv/hook":        "/srv/hook",
		"sh -e /srv/a.sh /srv/data":                 "sh /srv/a.sh",
		"bash -ec '. /srv/env; exec /srv/hook'":     "bash . /srv/env /srv/hook",
		"cd /srv/app && venv/bin/python3 manage.py": "/srv/app/venv/bin/python3 /srv/app/manage.py",
		"cd $DIR && ./hook; /bin/true":              "/bin/true",
		"python3 -m app /srv/data":                  "python3",
		"cp /srv/app/a /srv/app/b | gzip":           "cp gzip",
		"runuser -u app /srv/app/migrate":           "",
		"su app -c /srv/app/migrate":                "",
		"$HOME/hook":                                "",
		"flock":                                     "",
	} {
		if got := strings.Join(Scripts(command), " "); got != want {
			t.Errorf("Scripts(%q) = %q, want %q", command, got, want)
		}
	}
}
