package dashboard

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
)

func request(method, target string, header http.Header) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, target, nil)
	r.Header = header
	Handler().ServeHTTP(w, r)
	return w
}

// sources returns the content of every embedded file by its URL path.
func sources(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	err := fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := files.ReadFile(name)
		all["/"+strings.TrimSuffix(name, "index.html")] = string(content)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestHandlerSetsSecurityHeadersOnEveryResponse(t *testing.T) {
	for _, tt := range []struct {
		method, target string
		status         int
	}{
		{"GET", "/", 200},
		{"HEAD", "/", 200},
		{"GET", "/assets/logo.svg", 200},
		{"POST", "/", 405},
		{"GET", "/index.html", 404},
		{"GET", "/assets/", 404},
		{"GET", "/assets/missing.js", 404},
		{"GET", "/assets/../index.html", 404},
	} {
		w := request(tt.method, tt.target, nil)
		if w.Code != tt.status {
			t.Errorf("%s %s: status %d, want %d", tt.method, tt.target, w.Code, tt.status)
		}

		for name, want := range map[string]string{
			"Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
				"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
			"X-Content-Type-Options":       "nosniff",
			"Referrer-Policy":              "no-referrer",
			"Cross-Origin-Resource-Policy": "same-origin",
		} {
			if got := w.Header().Get(name); got != want {
				t.Errorf("%s %s: %s is %q, want %q", tt.method, tt.target, name, got, want)
			}
		}
	}
}

func TestHandlerServesEveryFileWithTypeAndETag(t *testing.T) {
	served := map[string]string{} // path by ETag
	for target, content := range sources(t) {
		w := request("GET", target, nil)
		if w.Body.String() != content || w.Header().Get("Content-Type") == "" || w.Header().Get("Cache-Control") != "no-cache" {
			t.Errorf("%s: status %d, %d bytes, header %v", target, w.Code, w.Body.Len(), w.Header())
		}

		etag := w.Header().Get("ETag")
		if other, ok := served[etag]; ok {
			t.Errorf("%s and %s have the same ETag %s", target, other, etag)
		}
		served[etag] = target
		if w := request("GET", target, http.Header{"If-None-Match": {etag}}); w.Code != http.StatusNotModified {
			t.Errorf("%s with its ETag: status %d, want 304", target, w.Code)
		}
	}
}

// Without a build step, nothing else notices a misspelled or unused file.
func TestReferencesMatchFiles(t *testing.T) {
	all, used := sources(t), map[string]bool{"/": true}
	reference := regexp.MustCompile(`(?:(?:src|href)="assets/|from "\./)([^"]+)"`)
	for target, content := range all {
		for _, m := range reference.FindAllStringSubmatch(content, -1) {
			used["/assets/"+m[1]] = true
			if _, ok := all["/assets/"+m[1]]; !ok {
				t.Errorf("%s refers to %s, which does not exist", target, m[1])
			}
		}
	}

	for target := range all {
		if !used[target] {
			t.Errorf("no file refers to %s", target)
		}
	}
}

// Not every browser enforces Trusted Types.
func TestFilesHaveNoMarkupSinkInlineCodeOrExternalURL(t *testing.T) {
	forbidden := regexp.MustCompile(`innerHTML|outerHTML|insertAdjacentHTML|setHTML|document\.write|DOMParser|createContextualFragment|srcdoc|` +
		`\beval\(|new Function|<style|<script>|\s(?:style|on[a-z]+)="|https?://\S+`)
	for target, content := range sources(t) {
		content = strings.ReplaceAll(content, `"http://www.w3.org/2000/svg"`, "") // a namespace, which is not requested
		if found := forbidden.FindAllString(content, -1); found != nil {
			t.Errorf("%s contains %q", target, found)
		}
	}
}
