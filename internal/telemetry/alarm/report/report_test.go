package report

import (
	"io"
	"strings"
	"testing"
	"time"
)

func TestTrackerURLs(t *testing.T) {
	for name, tt := range map[string]struct {
		make func() (*Tracker, error)
		want string
	}{
		"API v2 URL":          {func() (*Tracker, error) { return NewAirbrake("http://h:3000/notifier_api/v2/notices", "k", "", "") }, "http://h:3000/notifier_api/v2/notices"},
		"a project":           {func() (*Tracker, error) { return NewAirbrake("https://api.airbrake.io", "k", "12", "") }, "https://api.airbrake.io/api/v3/projects/12/notices"},
		"API v3 URL":          {func() (*Tracker, error) { return NewAirbrake("https://h/api/v3/projects/12/notices?key=k", "", "", "") }, "https://h/api/v3/projects/12/notices"},
		"a DSN":               {func() (*Tracker, error) { return NewSentry("https://k@sentry.example.com/42", "") }, "https://sentry.example.com/api/42/envelope/"},
		"a DSN with a prefix": {func() (*Tracker, error) { return NewSentry("https://k@h/errors/42/", "") }, "https://h/errors/api/42/envelope/"},
	} {
		tracker, err := tt.make()
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}

		req, err := tracker.Request(t.Context(), Event{Kind: "k", Text: "t"})
		if err != nil || req.URL.String() != tt.want {
			t.Errorf("%s: URL = %v, %v, want %s", name, req.URL, err, tt.want)
		}
	}
}

// The XML notice fills the same elements as uWSGI's plugin.
func TestAirbrakeV2NoticeFormat(t *testing.T) {
	tracker, err := NewAirbrake("http://h/notifier_api/v2/notices", "k<", "", "production")
	if err != nil {
		t.Fatal(err)
	}

	req, err := tracker.Request(t.Context(), Event{
		Kind: "panic", Text: "a < b", Repeated: 2, Time: time.Unix(0, 0), Node: "n1", Version: "v1", Location: "node.ini:7",
		Stack: []Frame{{"main.f", "main.go", 3}}, Request: &Request{Method: "GET", URL: "http://h/?a&b", Client: "10.0.0.1"}, Tags: map[string]string{"legion": "blue"},
	})
	if err != nil {
		t.Fatal(err)
	}

	body, _ := io.ReadAll(req.Body)
	want := `<?xml version="1.0" encoding="UTF-8"?>
<notice version="2.3"><api-key>k&lt;</api-key><notifier><name>cohort</name><version>v1</version><url>https://github.com/cohortd/cohort</url></notifier>
<error><class>panic</class><message>a &lt; b (repeated 2 times)</message><backtrace><line method="main.f" file="main.go" number="3"></line></backtrace></error>
<request><url>http://h/?a&amp;b</url><component>cohort</component><action>node.ini:7</action>
<cgi-data><var key="REMOTE_ADDR">10.0.0.1</var><var key="REQUEST_METHOD">GET</var><var key="legion">blue</var></cgi-data></request>
<server-environment><environment-name>production</environment-name><app-version>v1</app-version><hostname>n1</hostname></server-environment></notice>`

	if got := string(body); strings.ReplaceAll(got, "\n", "") != strings.ReplaceAll(want, "\n", "") {
		t.Errorf("the notice is\n%s\nwant\n%s", got, want)
	}
}
