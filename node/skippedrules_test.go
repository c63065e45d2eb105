package node

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config"
)

// noticesOf returns the notices for a [cohort] section in the file a.ini, whose first line of text has the number 2.
func noticesOf(t *testing.T, text string) ([]string, error) {
	t.Helper()
	dir := t.TempDir()
	path := filepath.Join(dir, "a.ini")
	if err := os.WriteFile(path, []byte("[cohort]\n"+text+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg, err := config.Load(path, nil, func(string) (string, bool) { return "", false })
	if err != nil {
		return nil, err
	}

	notices, _, err := Check(cfg)
	for i := range notices {
		notices[i] = strings.ReplaceAll(notices[i], dir+"/", "")
	}
	return notices, err
}

func TestCheckReportsAccessRulesThatSpellingsSkip(t *testing.T) {
	const (
		ownTest = "jump only on the address"
		raw     = "${qs[NAME]}"
		suffix  = "a directory that has no scripts"
	)
	expand := strings.NewReplacer(" & ", "\n", "LOGIN", "basicauth:R,u:p", "OPEN", "route-label = open",
		"BYKEY", "limit:x\nlimit = name=x,rate=9/s,key=${P}", "BYCOST", "limit:x\nlimit = name=x,rate=9/s,cost=${P}",
		"LIMIT", "limit:x\nlimit = name=x,rate=9/s", "PHP", "http-to = fcgi:127.0.0.1:1")

	// cause and guard are line numbers. Both are empty if there must be no notice.
	for _, tt := range []struct{ rules, cause, guard, remedy string }{
		{"route-if-not = endswith:${PATH_INFO};/wp-login.php goto:open & route-run = LOGIN & OPEN", "2", "3", ownTest},
		{"route-if-not = startswith:${lower[PATH_INFO]};/admin last: & route-run = LIMIT", "2", "3", ownTest},
		{"route-if-not = contains:${QUERY_STRING};a=delete goto:open & route-run = return:403 & OPEN", "2", "3", ownTest},
		{"route-if-not = equal:${SERVER_NAME};a.test goto:open & route-run = return:404 & OPEN", "2", "3", ownTest},
		{"route-if-not = equal:${PATH_INFO};/a goto:open & route-remote-addr = ^10 goto:open & route-run = return:404 & OPEN", "2", "4", ownTest},
		{"route = ^/(?!admin) last: & route-run = LOGIN", "2", "3", ownTest},
		{"route-if-not = startswith:${PATH_INFO};/a proxy:127.0.0.1:1 & route = x LOGIN & route-run = proxy:127.0.0.1:1", "2", "3", ownTest},

		{"route = ^/a addvar:P=1 & route-if = equal:${P};1 LOGIN", "2", "3", ownTest},
		{"route-host = ^a addvar:P=1 & route-if-not = empty:${P} return:404", "2", "3", ownTest},
		{"route-if = equal:${qs[a]};b addvar:P=1 & route-if = equal:${P};1 LIMIT", "2", "3", ownTest},
		{"route-run = addvar:P=${PATH_INFO} & route-if = startswith:${P};/a return:403", "2", "3", ownTest},
		{"route = ^/a addvar:Q=1 & route-run = addvar:P=${Q} & route-if = equal:${P};1 LOGIN", "2", "4", ownTest},
		{"route = ^/a addvar:P=1 & route-if = empty:${P} last: & route-run = LOGIN", "2", "4", ownTest},
		{"route = ^/a addvar:P=1 & route-if-not = empty:${P} goto:a & route-run = last: & route-label = a & route-run = LOGIN", "2", "6", ownTest},
		{"route = ^/a goto:a & route-run = last: & route-label = a & route-run = LOGIN", "2", "5", ownTest},
		{"route-qs = a=b goto:a & route-run = last: & route-label = a & route-run = LOGIN", "2", "5", ownTest},
		{"route = ^/a/ goto:a & route-run = return:404 & route-label = a & route = ^/a/b goto:b & route-run = last: & " +
			"route-label = b & route-run = LOGIN", "5", "8", ownTest},
		{"route-uri = ^/admin LOGIN", "2", "2", raw},
		{"route-qs = a=delete return:403", "2", "2", raw},
		{"route-if = contains:${REQUEST_URI};/login LIMIT", "2", "2", raw},

		{"route-run = addvar:P=1 & route = ^/export addvar:P=5 & route-run = BYCOST", "3", "4", ownTest},
		{"route-host = (.*) addvar:P=$1 & route-run = BYKEY", "2", "3", ownTest},
		{"route-run = addvar:P=1 & route-if-not = equal:${PATH_INFO};/export goto:open & route-run = addvar:P=5 & OPEN & route-run = BYCOST", "3", "6", ownTest},

		{`route = \.css$ last: & route = ^/admin LOGIN & PHP`, "2", "3", suffix},
		{`route = \.css$ goto:open & route-run = LOGIN & OPEN & PHP`, "2", "3", suffix},

		{rules: "route = ^/public/ last: & route = ^/health$ last: & route-run = LOGIN & route-run = LIMIT & PHP"},
		{rules: "route = ^/public/ goto:open & route-run = return:403 & OPEN"},
		{rules: "route = ^/public/ goto:open & route-run = LOGIN & OPEN & route = ^/admin return:403 & route-run = LIMIT"},
		{rules: "route-host = ^a$ goto:open & route-run = addheader:A: b & OPEN & route-host = ^[ab]$ LOGIN"},
		{rules: `route-remote-addr = ^10\. goto:open & route-if = equal:${REQUEST_METHOD};GET goto:open & route = ^/a LOGIN & OPEN`},
		{rules: "route-if = equal:${HTTP_X_KEY};a addvar:P=1 & route-if = empty:${P} LOGIN"},
		{rules: "route-if-not = equal:${qs[a]};delete goto:open & route-run = LOGIN & OPEN"},
		{rules: "route = ^/a addvar:P=1 & route-run = addheader:P: ${P} & route-run = LOGIN"},
		{rules: "route = ^/(.*) addvar:P=$1 & route-if-not = isfile:/srv/${P} return:404"},
		{rules: "route-if-not = startswith:${REQUEST_URI};/a/ return:403"},
		{rules: "route-if-not = startswith:${PATH_INFO};/a proxy:127.0.0.1:1 & route = x LOGIN"},
		{rules: "route = ^/a LOGIN & route = ^/a goto:a & route-run = last: & route-label = a & route-run = LOGIN"},
		{rules: "route = ^/a goto:a & route = ^/b goto:open & route-run = return:404 & route-label = a & route-run = LOGIN & OPEN"},
		{rules: "route-host = ^a goto:a & route-run = return:404 & route-label = a & route-run = addvar:P=a & route-run = BYKEY"},
		{rules: "route-host = ^a goto:a & route-run = last: & route-label = a & route = ^/x proxy:127.0.0.1:1 & route-run = return:404"},
		{rules: "route-if-not = regexp:${HTTP_HOST};^[ab]$ return:421 & route-host = ^a$ goto:a & route-run = last: & route-label = a & route-run = LOGIN"},
	} {
		notices, err := noticesOf(t, expand.Replace(tt.rules))
		got := strings.Join(notices, "\n")

		want := "^$"
		if tt.cause != "" {
			want = `^a\.ini:` + tt.cause + `: .*a client can avoid the \w+: rule at a\.ini:` + tt.guard + ` .*` + regexp.QuoteMeta(tt.remedy) + ".*$"
		}
		if err != nil || !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s: notices %q, error %v; want %s", tt.rules, notices, err, want)
		}
	}
}

// exampleConfigs returns the INI files in examples/ and the INI blocks of the Markdown pages, each with the name of its file.
func exampleConfigs(t *testing.T) (configs [][2]string) {
	iniBlock := regexp.MustCompile("(?ms)^ *```ini[^\n]*\n(.*?)^ *```$")
	for _, root := range []string{"../README.md", "../docs", "../examples"} {
		err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			extension := filepath.Ext(path)
			if err != nil || (extension != ".md" && extension != ".ini") {
				return err
			}

			text, err := os.ReadFile(path)
			if extension == ".ini" {
				configs = append(configs, [2]string{path, string(text)})
			}
			for _, block := range iniBlock.FindAllStringSubmatch(string(text), -1) {
				configs = append(configs, [2]string{path, block[1]})
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return configs
}

// Many examples are fragments, or name files that do not exist. The test therefore keeps only the rules and the definitions
// that they use, and replaces what refers to files or other services. It adds a FastCGI handler, with which more rules get the notice.
func TestExamplesHaveNoAccessRuleThatSpellingsSkip(t *testing.T) {
	kept := regexp.MustCompile(`(?m)^ *(route[\w-]*|limit|limit-plan|cache2|metric) *=.*$`)
	login := regexp.MustCompile(`(?m) (basicauth|ldapauth|radius|spnego)(-next)?:.*$`)

	otherService := regexp.MustCompile(`(?m) (mule|alarm):.*$|@\(.*?\)|\$\{lord\[\w+\]\}`)
	usedLimit := regexp.MustCompile(` limit:([\w-]+)`)

	checked := 0
	for _, example := range exampleConfigs(t) {
		text := strings.Join(kept.FindAllString(example[1], -1), "\n")
		if !strings.Contains(text, "route") {
			continue
		}

		text = login.ReplaceAllString(text, " basicauth$2:R,u:p")
		text = otherService.ReplaceAllStringFunc(text, func(match string) string {
			if strings.HasPrefix(match, " ") {
				return " log:x"
			}
			return "x"
		})
		for _, use := range usedLimit.FindAllStringSubmatch(text, -1) {
			if !strings.Contains(text, "name="+use[1]) {
				text += "\nlimit = name=" + use[1] + ",rate=1/s"
			}
		}

		notices, err := noticesOf(t, text+"\nhttp-to = fcgi:127.0.0.1:1")
		if err != nil || strings.Contains(strings.Join(notices, ""), "a client can avoid") {
			t.Errorf("%s: notices %q, error %v, with\n%s", example[0], notices, err, text)
		}
		checked++
	}

	if checked < 50 {
		t.Errorf("found only %d examples with rules", checked)
	}
}

func TestSecondTestOfRulesRepeatsNoDebit(t *testing.T) {
	root := t.TempDir()
	if err := os.Mkdir(filepath.Join(root, "1"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(root, "1", "2.html"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	// The limit x admits a cost of 4. The path /1/ resolves to /1/2.html.
	const once, twice = "200 200 200 200 429", "200 200 429"
	for name, tt := range map[string]struct{ settings, rules, requests, statuses string }{
		"same key":            {"", `/$ limit:x & \.html$ limit:x`, "", once},
		"opposite order":      {"", `\.html$ limit:x & /$ limit:x`, "", once},
		"both in second test": {"", `\.html$ limit:x & /2 limit:x`, "", once},
		"part of a list":      {"", `/$ limit:wide,x & \.html$ limit:x`, "", once},
		"rest of a list":      {"", `/$ limit:wide & \.html$ limit:wide,x`, "", once},
		"equal groups":        {",key=$1", `(1)/$ limit:x & (1)/2 limit:x`, "", once},
		"first of two keys":   {",key=$1", `(1)/$ limit:x & (/)$ limit:x & (1)/2 limit:x`, "", once},
		"different groups":    {",key=$1", `(1)/$ limit:x & /(2) limit:x`, "/2 /2", twice},
		"key with the path":   {",key=${PATH_INFO}", `/$ limit:x & \.html$ limit:x`, "/1/2.html /1/2.html", twice},
		"different cost":      {",cost=$1", `(1)/$ limit:x & /(2) limit:x`, "", "200 429"},
		"different plan":      {",plan=${NONE}p$1\nlimit-plan = x name=p2,rate=2/month", `(1)/$ limit:x & /(2) limit:x`, "", "200 429"},
		"both in first test":  {"", `/$ limit:x & ^/1 limit:x`, "", twice},
		"only in second test": {"", `\.html$ limit:x`, "", once},
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.expect = 1
				w.loadRules("limit = name=wide,rate=99/month\nlimit = name=x,rate=4/month" + tt.settings +
					"\nroute = " + strings.ReplaceAll(tt.rules, " & ", "\nroute = ") + "\nroute-run = static:" + root + "${PATH_INFO}")
				setRules := w.rules
				w.rules = func(cfg *config.Config) {
					setRules(cfg)
					cfg.Gateway.Static.Index = []string{"2.html"}
				}
				m := w.startReady(1)[0]

				for path := range strings.FieldsSeq(tt.requests) {
					m.get(path)
				}
				m.wantStatuses("/1/", tt.statuses)
			})
		})
	}
}
