//go:build integration

package limits

import (
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

const flaskWriter = `
import sys, flask
app = flask.Flask("app")
app.add_url_rule("/", "write", lambda: "done", methods=["GET", "PUT", "POST"])
app.run(*sys.argv[1].split(":"))
`

// Flask converts the method to uppercase, so it treats "put" as PUT.
func TestLowercaseMethodBypassesNoRuleBeforeFlask(t *testing.T) {
	t.Parallel()
	flask := testenv.FreeAddr(t)
	testservers.Run(t, exec.Command(testenv.RequireProgram(t, "/usr/bin/python3"), "-c", flaskWriter, flask), func() bool { return harness.AcceptsConnections(flask) })
	p := harness.StartNode(t, `[cohort]
limit = name=posts,rate=5/h
route-if = equal:${REQUEST_METHOD};PUT basicauth:Writers,joe:secret
route-if = equal:${REQUEST_METHOD};POST limit:posts
http-to = http:`+flask+"\n")

	expectMethod(t, "put", flask, httpcheck.StatusCounts{200: 1})
	expectMethod(t, "PUT", p.HTTP, httpcheck.StatusCounts{401: 1})
	expectMethod(t, "put", p.HTTP, httpcheck.StatusCounts{400: 1})
	expectMethod(t, "PUT", "joe:secret@"+p.HTTP, httpcheck.StatusCounts{200: 1})
	expectMethod(t, "POST", p.HTTP, httpcheck.StatusCounts{200: 5, 429: 1})
	expectMethod(t, "POSt", p.HTTP, httpcheck.StatusCounts{400: 20})
}

func TestRecipeLimitOnlyWrites(t *testing.T) {
	t.Parallel()
	c := startRecipe(t, "Limit only writes")
	expectMethod(t, "POST", c.Nodes[0].HTTP, httpcheck.StatusCounts{200: 10})
	expectMethod(t, "PURGE", c.Nodes[1].HTTP, httpcheck.StatusCounts{200: 10, 429: 5})
	for method := range strings.FieldsSeq("GET HEAD OPTIONS") {
		expectMethod(t, method, c.Nodes[2].HTTP, httpcheck.StatusCounts{200: 25})
	}
}

// expectMethod sends as many requests with the method as want counts, and compares their statuses.
func expectMethod(t *testing.T, method, authority string, want httpcheck.StatusCounts) {
	t.Helper()
	httpcheck.ExpectStatuses(t, method, want, func(int) *http.Response {
		req, _ := http.NewRequestWithContext(t.Context(), method, "http://"+authority, nil) // the URL is valid
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Error(err)
			return &http.Response{}
		}
		resp.Body.Close()
		return resp
	})
}
