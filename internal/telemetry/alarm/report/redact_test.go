package report

import (
	"strings"
	"testing"
)

func TestRedactorMasksSecrets(t *testing.T) {
	f := NewRedactor("a secret of the cluster", "abc", "", "a secret of the cluster, and more")
	for text, want := range map[string]string{
		"nothing to hide, not even a tokenizer":    "nothing to hide, not even a tokenizer",
		"GET /x?a=1&token=abcdef&b=2 HTTP/1.1":     "GET /x?a=1&token=[hidden]&b=2 HTTP/1.1",
		"GET /x?key=f00&b=2":                       "GET /x?key=[hidden]&b=2",
		"GET /x?user=joe&pass=welcome":             "GET /x?user=joe&pass=[hidden]",
		"GET /x?pwd=welcome&access_key=welcome#a":  "GET /x?pwd=[hidden]&access_key=[hidden]",
		"Bearer welcome was refused":               "Bearer [hidden] was refused",
		`password="wel\"come" and more`:            `password=[hidden] and more`,
		"3 checks passed: all is well":             "3 checks passed: all is well",
		"key=127.0.0.1 is over its limit":          "key=127.0.0.1 is over its limit",
		"Authorization: Basic am9l\nHost: h":       "Authorization: [hidden]\nHost: h",
		"Cookie: a=b; c=d":                         "Cookie: [hidden]",
		`{"password": "two words", "user": "joe"}`: `{"password": [hidden], "user": "joe"}`,
		"DB_PASSWORD=x;host=y":                     "DB_PASSWORD=[hidden];host=y",
		"run mysql --password welcome -u joe":      "run mysql --password [hidden] -u joe",

		// A quote can close the surrounding string or be part of the value.
		`command="x --password=abc" token="two words" err="exit status 1"`: `command="x --password=[hidden]" token=[hidden] err="exit status 1"`,
		`uri="/x?token=abc" password="correct horse battery" err=1`:        `uri="/x?token=[hidden]" password=[hidden] err=1`,
		`{\"user\":\"joe\",\"password\":\"hush\"}`:                         `{\"user\":\"joe\",\"password\":[hidden]}`,
		`app --password ab"cd"ef -v`:                                       `app --password [hidden] -v`,
		`PASSWORD='it'\'' s' app`:                                          `PASSWORD=[hidden] app`,
		`PASSWORD='a'\''b' app`:                                            `PASSWORD=[hidden] app`,
		"dial redis://joe:welcome@10.0.0.1/0: refused":                     "dial redis://[hidden]@10.0.0.1/0: refused",
		"bf-cbc:abc is one, abcd is none":                                  "bf-cbc:[hidden] is one, abcd is none",
		"xa secret of the clusterx":                                        "x[hidden]x",
		"with a secret of the cluster, and more":                           "with [hidden]",
	} {
		if got := f.Text(text); got != want {
			t.Errorf("Text(%q) = %q, want %q", text, got, want)
		}
		if got := (Redactor{}).Text(text); strings.Contains(got, "welcome") || strings.Contains(got, "am9l") {
			t.Errorf("without known secrets, Text(%q) = %q", text, got)
		}
	}
}

// A secret need not be valid UTF-8.
func TestRedactorMasksNonUTF8Secrets(t *testing.T) {
	f := NewRedactor("geheim", "geheim-\xfc", "geheim-\xfc\xfd", "another one")
	if got, want := f.Text("a geheim-\xfc\xfd b geheim-\xfc c geheim d another one"), "a [hidden] b [hidden] c [hidden] d [hidden]"; got != want {
		t.Errorf("Text = %q, want %q", got, want)
	}
}

func TestRedactorDoesNotModifyEvent(t *testing.T) {
	e := Event{
		Text: "token=x1", Key: "token=x1", Tags: map[string]string{"api_key": "x2", "said": "secret=x3"},
		Request: &Request{URL: "http://joe:x4@h/?sig=x5", Header: map[string]string{"X-Auth-Token": "x6", "Referer": "http://h/?code=x7"}},
	}

	clean := NewRedactor().Event(e)
	text := clean.Text + clean.Key + clean.Request.URL
	for _, values := range []map[string]string{clean.Tags, clean.Request.Header} {
		for _, value := range values {
			text += value
		}
	}

	if strings.ContainsAny(text, "1234567") {
		t.Errorf("secrets remain: %s", text)
	}
	if e.Tags["api_key"] != "x2" || e.Request.Header["X-Auth-Token"] != "x6" || e.Request.URL != "http://joe:x4@h/?sig=x5" {
		t.Errorf("the event itself was changed: %+v %+v", e, e.Request)
	}
}

// A known secret is redacted whatever text surrounds it.
func FuzzFilter(f *testing.F) {
	const secret = "0f8fad5b-d9cb"
	filter := NewRedactor(secret, "0f8")
	f.Add("password=", " and more")
	f.Add("0f8fad5b-", "Authorization:\n")
	f.Add("://a@", "@://")
	f.Fuzz(func(t *testing.T, before, after string) {
		if got := filter.Text(before + secret + after); strings.Contains(got, secret) {
			t.Errorf("Text(%q) = %q", before+secret+after, got)
		}
	})
}
