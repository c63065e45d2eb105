package transform

import (
	"fmt"
	"strconv"

	"github.com/cohortd/cohort/router"
)

// template builds template:, which expands capture groups and variables in the response body.
func template(budget *router.Room, limit int) router.Builder {
	tooLong := fmt.Errorf("template: response body is larger than %d bytes", limit)
	return func(_ string, s *router.Scope) (router.Action, error) {
		prepare := s.Template()
		return func(r *router.Request) router.Verdict {
			expand := prepare(r)
			r.Hold(budget, func(out *router.Outlet, body []byte) error {
				text := expand(string(body))
				switch {
				case !out.HeadOpen() || out.Header()["Content-Length"] == nil:
				case isEmptyHeadResponse(out, body):
					delete(out.Header(), "Content-Length") // the length is that of the unexpanded body
				default:
					out.Header()["Content-Length"] = []string{strconv.Itoa(len(text))}
				}
				_, err := out.Write([]byte(text))
				return err
			}, tooLong)
			return router.Next
		}, nil
	}
}
