package report

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// Tracker is a project of an error tracker.
type Tracker struct {
	url    string
	key    string
	env    string // such as production
	header func(t *Tracker, e Event) http.Header
	encode func(t *Tracker, e Event) (body []byte, kind string, err error)
}

// home is what trackers are told about who reports.
const home = "https://github.com/cohortd/cohort"

// Airbrake is a project of Airbrake or Errbit. The address says which format it takes: /notifier_api/v2/notices that of old,
// /api/v3/projects/ID/notices the new one, which is also taken when a project is given.
func Airbrake(address, key, project, env string) (*Tracker, error) {
	u, err := parseURL(address)
	if err != nil {
		return nil, err
	}
	if key == "" {
		key = u.Query().Get("key")
	}
	t := &Tracker{key: key, env: env, header: bearer, encode: noticeJSON}
	switch {
	case project != "":
		u = u.JoinPath("api/v3/projects", url.PathEscape(project), "notices")
	case strings.Contains(u.Path, "/api/v3/"):
	case strings.Contains(u.Path, "/notifier_api/"):
		t.header, t.encode = nil, noticeXML
	default:
		return nil, errors.New("it needs projectid=, or an address with /notifier_api/v2/notices")
	}
	if key == "" {
		return nil, errors.New("apikey= is missing: the project's settings show it")
	}
	u.RawQuery = ""
	t.url = u.String()
	return t, nil
}

// Sentry is a project of Sentry, GlitchTip, Bugsink or another that takes envelopes. The dsn is what the project's settings show.
func Sentry(dsn, env string) (*Tracker, error) {
	u, err := parseURL(dsn)
	if err != nil {
		return nil, errDSN // it repeats nothing: the key is in it
	}
	key := u.User.Username()
	prefix, project, _ := cutLast(strings.TrimSuffix(u.Path, "/"), "/")
	if key == "" || project == "" {
		return nil, errDSN
	}
	u.User, u.RawQuery = nil, ""
	u.Path = prefix + "/api/" + project + "/envelope/"
	return &Tracker{url: u.String(), key: key, env: env, header: sentryAuth, encode: envelope}, nil
}

var errDSN = errors.New("this is no DSN: the project's settings show one, such as https://KEY@sentry.example.com/42")

func parseURL(address string) (*url.URL, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return nil, errors.New("it needs an address that begins with http:// or https://")
	}
	return u, nil
}

// Host is where events go, for people.
func (t *Tracker) Host() string {
	u, _ := url.Parse(t.url) // it was made from one
	return u.Host
}

// Request is what tells the tracker of an event.
func (t *Tracker) Request(ctx context.Context, e Event) (*http.Request, error) {
	body, kind, err := t.encode(t, e)
	if err != nil {
		return nil, fmt.Errorf("put an event into words: %w", err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, t.url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if t.header != nil {
		req.Header = t.header(t, e)
	}
	req.Header.Set("Content-Type", kind)
	return req, nil
}
