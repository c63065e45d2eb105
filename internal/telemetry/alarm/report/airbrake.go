package report

import (
	"bytes"
	"encoding/json"
	"encoding/xml"
	"maps"
	"net/http"
	"runtime"
	"slices"
	"strings"
)

func bearerAuth(t *Tracker, _ Event) http.Header {
	return http.Header{"Authorization": {"Bearer " + t.key}}
}

type notifier struct {
	Name    string `json:"name" xml:"name"`
	Version string `json:"version" xml:"version"`
	URL     string `json:"url" xml:"url"`
}

func notifierOf(e Event) notifier { return notifier{"cohort", e.Version, notifierURL} }

// noticeXML encodes e for Airbrake's API v2, the format of uWSGI's plugins/airbrake.
func noticeXML(t *Tracker, e Event) ([]byte, string, error) {
	type line struct {
		Method string `xml:"method,attr"`
		File   string `xml:"file,attr"`
		Number int    `xml:"number,attr"`
	}

	type variable struct {
		Key   string `xml:"key,attr"`
		Value string `xml:",chardata"`
	}

	notice := struct {
		XMLName     xml.Name   `xml:"notice"`
		Format      string     `xml:"version,attr"`
		Key         string     `xml:"api-key"`
		Notifier    notifier   `xml:"notifier"`
		Class       string     `xml:"error>class"`
		Message     string     `xml:"error>message"`
		Lines       []line     `xml:"error>backtrace>line"`
		URL         string     `xml:"request>url"`
		Component   string     `xml:"request>component"`
		Action      string     `xml:"request>action"`
		Variables   []variable `xml:"request>cgi-data>var"`
		Environment string     `xml:"server-environment>environment-name"`
		Version     string     `xml:"server-environment>app-version"`
		Host        string     `xml:"server-environment>hostname"`
	}{
		Format: "2.3", Key: t.key, Notifier: notifierOf(e), Class: e.errorType(), Message: e.Message(),
		Component: "cohort", Action: e.Location, Environment: t.env, Version: e.Version, Host: e.Node,
	}

	for _, f := range e.backtrace() {
		notice.Lines = append(notice.Lines, line{f.Function, f.File, f.Line})
	}

	vars := e.cgiVars()
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		notice.Variables = append(notice.Variables, variable{name, vars[name]})
	}

	if e.Request != nil {
		notice.URL = e.Request.URL
	}
	body, err := xml.Marshal(notice)
	return append([]byte(xml.Header), body...), "text/xml; charset=utf-8", err
}

// cgiVars returns the event's tags and request details, the latter under their CGI variable names.
func (e Event) cgiVars() map[string]string {
	all := maps.Clone(e.Tags)
	if all == nil {
		all = map[string]string{}
	}
	if r := e.Request; r != nil {
		all["REQUEST_METHOD"] = r.Method
		all["REMOTE_ADDR"] = r.Client
		for name, value := range r.Header {
			all["HTTP_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_"))] = value
		}
	}
	return all
}

// noticeJSON encodes e for Airbrake's API v3. Errbit requires all top-level keys to be present.
func noticeJSON(t *Tracker, e Event) ([]byte, string, error) {
	type failure struct {
		Type      string  `json:"type"`
		Message   string  `json:"message"`
		Backtrace []Frame `json:"backtrace"`
	}

	type noticeContext struct {
		Notifier    notifier `json:"notifier"`
		Environment string   `json:"environment,omitempty"`
		Severity    Level    `json:"severity"`
		Host        string   `json:"hostname"`
		OS          string   `json:"os"`
		Language    string   `json:"language"`
		Version     string   `json:"version"`
		Component   string   `json:"component"`
		Action      string   `json:"action,omitempty"`
		URL         string   `json:"url,omitempty"`
		Method      string   `json:"httpMethod,omitempty"`
		Client      string   `json:"userAddr,omitempty"`
		Agent       string   `json:"userAgent,omitempty"`
	}

	notice := struct {
		Errors      []failure         `json:"errors"`
		Context     noticeContext     `json:"context"`
		Environment map[string]string `json:"environment"`
		Session     struct{}          `json:"session"`
		Params      struct{}          `json:"params"`
	}{
		Errors: []failure{{e.errorType(), e.Message(), e.backtrace()}},
		Context: noticeContext{
			Notifier: notifierOf(e), Environment: t.env, Severity: e.Level, Host: e.Node, OS: runtime.GOOS, Language: runtime.Version(),
			Version: e.Version, Component: "cohort", Action: e.Location,
		},
		Environment: e.cgiVars(),
	}

	if r := e.Request; r != nil {
		c := &notice.Context
		c.URL = r.URL
		c.Method = r.Method
		c.Client = r.Client
		c.Agent = r.Header["User-Agent"]
	}
	body, err := encodeJSON(notice)
	return body, "application/json", err
}

// encodeJSON is like json.Marshal, but does not escape HTML characters.
func encodeJSON(v any) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	err := enc.Encode(v)
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), err
}
