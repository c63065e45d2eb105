package config

import (
	"strings"
	"testing"
)

func TestShownOptionsHideWebhooksAndSecretVariables(t *testing.T) {
	variables := []string{"API_TOKEN=hush,hush", "SHORT_TOKEN=hush", "SIGNING_KEY=hush-hush", "TOKEN_FILE=/etc/tokens", "TOKEN_TTL=60", "SITE=a.test"}
	for lines, want := range map[string]string{
		`alarm = a cmd:curl -d @- "https://hooks.test/T0/hush?x" >/dev/null`: `a cmd:curl -d @- "https://hooks.test/***" >/dev/null`,
		"alarm = a cmd:notify https://hooks.test/a;hush; true":               "a cmd:notify https://hooks.test/***; true",
		"cron = 0 3 -1 -1 -1 backup && wget https://ping.test/hush":          "wget https://ping.test/***",
		"cron = 0 3 -1 -1 -1 curl http://127.0.0.1:8000/tick":                "http://127.0.0.1:8000/tick",
		"route-run = redirect:https://$(SITE)/new":                           "https://a.test/new",

		"route-if-not = equal:${HTTP_X_A};$(API_TOKEN) return:403":            "equal:${HTTP_X_A};*** return:403",
		"route-if-not = equal:${HTTP_X_A};$(SHORT_TOKEN) return:403":          "equal:${HTTP_X_A};*** return:403",
		"route-run = addvar:HTTP_X_TOKEN=$(API_TOKEN)":                        "addvar:HTTP_X_TOKEN=***",
		"route-run = addvar:A=@(token.txt)":                                   "addvar:A=***",
		"set-placeholder = p=$(API_TOKEN)\nroute-run = addvar:A=%(p)":         "addvar:A=***",
		"set-placeholder = secret=hushed\nroute-run = addvar:A=%(secret)":     "addvar:A=***",
		"attach-daemon = app -k $(SIGNING_KEY) -f $(TOKEN_FILE) $(TOKEN_TTL)": "app -k *** -f /etc/tokens 60",
	} {
		c, err := loadInDir(t, lines, variables, "token.txt", "hush\n")
		if err != nil {
			t.Fatalf("%s: %v", lines, err)
		}

		var shown strings.Builder
		c.WriteOptions(&shown, false)
		if !strings.Contains(shown.String(), want+"\n") || strings.Contains(shown.String(), "hush") {
			t.Errorf("%s is shown as\n%swant %s", lines, &shown, want)
		}
	}
}
