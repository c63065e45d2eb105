package config

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestAPIOptions(t *testing.T) {
	const secret, listen = "hunter2-0123456789abcdef", "api = 127.0.0.1:9000\n"
	const token = "api-token = use:" + secret + "\n"
	for name, tt := range map[string]struct {
		ini, file     string
		tokens        int
		error, notice string
	}{
		"repeated":         {ini: listen + token + "api-token = read:" + secret + "2", tokens: 2},
		"file":             {ini: listen + token + "api-token-file = tokens", file: "# ops\r\nadmin:" + secret + "2\r\n\nread:" + secret + "3", tokens: 3},
		"no token":         {ini: listen, error: "node.ini:2: api: a token is required"},
		"no scope":         {ini: listen + "api-token = " + secret, error: "expected SCOPE:TOKEN"},
		"swapped":          {ini: listen + "api-token = " + secret + ":use", error: "expected SCOPE:TOKEN"},
		"misspelled":       {ini: listen + "api-tokn = use:" + secret, error: "a token is required"},
		"inline comment":   {ini: listen + "api-token = use:" + secret + " ; ops", error: "inline comments"},
		"undefined":        {ini: listen + "api-token = use:%(token)", error: "not defined"},
		"two scopes":       {ini: listen + token + "api-token = admin:" + secret, error: "already has the scope use"},
		"empty file":       {ini: listen + "api-token-file = tokens", file: "# none\n", error: "contains no token"},
		"bad line in file": {ini: listen + "api-token-file = tokens", file: "\n" + secret, error: "tokens, line 2: expected SCOPE:TOKEN"},
		"path":             {ini: "api = ./api.sock\n" + token, error: "api: "},
		"no key":           {ini: "api = :9000,cert.pem\n" + token, error: "HOST:PORT,CERT,KEY"},
		"no certificate":   {ini: "api = :9000,cert.pem,key.pem\n" + token, error: "node.ini:2: cannot read certificate"},
		"address in use":   {ini: listen + token + "http-socket = 127.0.0.1:9000", error: "already configured"},
		"short token":      {ini: listen + "api-token = use:hunter2", error: "can be guessed"},
		"no listener":      {ini: token, tokens: 1, notice: "no effect without api"},
		"public, no TLS":   {ini: "api = :9000\n" + token, tokens: 1, notice: "clear text"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for file, text := range map[string]string{"node.ini": "[cohort]\n" + tt.ini + "\n", "tokens": tt.file} {
				if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			c, err := Load("node.ini", nil, func(string) (string, bool) { return "", false })
			err = errors.Join(err, errors.Join(c.Unsafe...))
			notices := strings.Join(c.Notices, "\n")
			switch {
			case (err != nil) != (tt.error != "") || !strings.Contains(fmt.Sprint(err), tt.error):
				t.Errorf("Load = %v, want the error %q", err, tt.error)
			case err == nil && (len(c.API.Tokens) != tt.tokens || (notices != "") != (tt.notice != "") || !strings.Contains(notices, tt.notice)):
				t.Errorf("Load has %d tokens and the notices %q, want %d and %q", len(c.API.Tokens), notices, tt.tokens, tt.notice)
			}

			var shown bytes.Buffer
			c.WriteOptions(&shown, false)
			fmt.Fprintln(&shown, err, notices, c.Summary(true), c.API)
			if strings.Contains(shown.String(), "hunter2") {
				t.Errorf("the output contains a token:\n%s", &shown)
			}
		})
	}
}
