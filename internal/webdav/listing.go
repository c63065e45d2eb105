package webdav

import (
	"bytes"
	"html/template"
	"io/fs"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/sys/natural"
)

// listingStyle holds the appearance settings of HTML directory listings. They match those of uWSGI's plugin: style
// sheets, scripts, the id of the div and the class of directories.
type listingStyle struct {
	CSS, Javascript []string
	Div, Class      string
	policy          string // Content-Security-Policy
}

// listingData is the input of pageTemplate.
type listingData struct {
	*listingStyle
	Title   string
	Parent  string // href; empty at the root of the share
	Entries []listingEntry
}

type listingEntry struct {
	Name, Href string
	Directory  bool
}

var pageTemplate = template.Must(template.New("").Parse(`<!DOCTYPE html>
<html>
<head>
<meta charset="utf-8">
<title>{{.Title}}</title>
{{range .CSS}}<link rel="stylesheet" href="{{.}}" type="text/css">
{{end}}{{range .Javascript}}<script src="{{.}}"></script>
{{end}}</head>
<body>
<div{{if .Div}} id="{{.Div}}"{{end}}>
<ul>
{{with .Parent}}<li class="{{$.Class}}"><a href="{{.}}">..</a></li>
{{end}}{{range .Entries}}<li{{if .Directory}} class="{{$.Class}}"{{end}}><a href="{{.Href}}">{{.Name}}</a></li>
{{end}}</ul>
</div>
</body>
</html>
`))

func newListingStyle(cfg Config) *listingStyle {
	p := &listingStyle{CSS: cfg.CSS, Javascript: cfg.Javascript, Div: cfg.Div, Class: cfg.DirectoryClass}
	// A listing gets the share's origin or scripts, never both: a client may be able to replace a configured script.
	sandbox := "sandbox allow-downloads allow-same-origin"
	if len(p.Javascript) > 0 {
		sandbox = "sandbox allow-downloads allow-scripts"
	}
	p.policy = sandbox + "; default-src 'none'; img-src 'self'; base-uri 'none'; form-action 'none'" + cspDirective("style-src", p.CSS) +
		cspDirective("script-src", p.Javascript)
	return p
}

// cspDirective returns a Content-Security-Policy directive that allows loading the given URLs.
func cspDirective(directive string, addresses []string) string {
	var from []string
	for _, address := range addresses {
		source := "'self'"
		if u, err := url.Parse(address); err == nil && u.Host != "" {
			source = u.Host
		}
		if strings.ContainsAny(source, ";, ") || slices.Contains(from, source) {
			continue
		}
		from = append(from, source)
	}

	if len(from) == 0 {
		return ""
	}
	return "; " + directive + " " + strings.Join(from, " ")
}

// serveListing writes the HTML listing of a collection.
func (d *davRequest) serveListing() error {
	s := listingData{listingStyle: d.s.listing, Title: d.m.prefix + "/"}
	if d.name != root {
		s.Title += d.name
		s.Parent = d.m.href(dirOf(d.name), true)
	}

	err := d.t.forEachEntry(d.name, func(base string, info fs.FileInfo) error {
		if !d.denied(base) && !d.inOtherHome(join(d.name, base)) && (d.s.cfg.Dotfiles == dotAllow || base[0] != '.') {
			s.Entries = append(s.Entries, listingEntry{base, d.m.href(join(d.name, base), info.IsDir()), info.IsDir()})
		}
		return nil
	})
	if err != nil {
		return err
	}

	slices.SortFunc(s.Entries, func(a, b listingEntry) int { return natural.Compare(a.Name, b.Name) })
	var body bytes.Buffer
	if err := pageTemplate.Execute(&body, s); err != nil {
		return err
	}

	d.w.Header().Set("Content-Security-Policy", d.s.listing.policy)
	d.send(http.StatusOK, "text/html; charset=utf-8", body.Bytes())
	return nil
}
