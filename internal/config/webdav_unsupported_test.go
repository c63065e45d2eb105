package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestQuotasAndCalDAVAreReportedWithAlternative(t *testing.T) {
	const (
		noQuotas = "sets a storage quota, which cohort does not have. Use a file system quota"
		noCalDAV = "cohort does not have CalDAV. Serve calendars with a CalDAV server such as Radicale"
		caldav   = " = urn:ietf:params:xml:ns:caldav "
	)
	noEnv := func(string) (string, bool) { return "", false }

	for _, tt := range []struct {
		line, want string
		isError    bool
	}{
		{"webdav-quota = /dav=1G", noQuotas, true},
		{"webdav-home-quota = ann=1G", noQuotas, true},
		{"webdav-add-rtype-prop" + caldav + "calendar", noCalDAV, true},
		{"webdav-add-rtype-collection-prop" + caldav + "calendar", noCalDAV, true},
		{"webdav-add-rtype-object-prop" + caldav + "calendar", noCalDAV, true},
		{"webdav-add-option = calendar-access", noCalDAV, false},
		{"webdav-add-prop" + caldav + "calendar-description Work", noCalDAV, false},
		{"webdav-add-prop-href" + caldav + "calendar-home-set /dav/", noCalDAV, false},
		{"webdav-add-collection-prop-comp" + caldav + "supported-calendar-component-set VEVENT", noCalDAV, false},
	} {
		t.Run(tt.line, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "w.ini")
			if err := os.WriteFile(file, []byte("[uwsgi]\nwebdav-mount = /dav=/srv/share\n"+tt.line+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}

			c, err := Load(file, nil, noEnv)
			if (err != nil) != tt.isError {
				t.Fatalf("Load: %v, want an error: %v", err, tt.isError)
			}

			message := fmt.Sprint(err)
			if !tt.isError {
				message = fmt.Sprint(c.Notices)
			}
			if !strings.Contains(message, "w.ini:3") || !strings.Contains(message, tt.want) {
				t.Errorf("Load reports %s, want w.ini:3 and %q", message, tt.want)
			}
			if len(c.WebDAV.Options)+len(c.WebDAV.Constants)+len(c.WebDAV.Types) > 0 {
				t.Errorf("the line was applied: %+v", c.WebDAV)
			}

			converted, err := Convert(file, noEnv)
			if err != nil {
				t.Fatal(err)
			}
			if got := fmt.Sprint(converted.Remarks, converted.Errors); !strings.Contains(got, tt.want) {
				t.Errorf("Convert reports %s, want %q", got, tt.want)
			}
			if rejected := !converted.Equivalent || len(converted.Errors) > 0; rejected != tt.isError {
				t.Errorf("Convert rejects the file: %t, want %t", rejected, tt.isError)
			}
		})
	}
}
