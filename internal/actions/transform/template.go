package transform

import (
	"fmt"
	"strconv"

	"github.com/cohortd/cohort/router"
)

// template is template:, which expands the groups and variables in the body as in a rule's text.
func template(room *router.Room, limit int) router.Builder {
	tooLong := fmt.Errorf("template: the body is longer than %d bytes", limit)
	return func(_ string, s *router.Scope) (router.Action, error) {
		prepare := s.Template()
		return func(r *router.Request) router.Verdict {
			expand := prepare(r)
			r.Hold(room, func(out *router.Outlet, body []byte) error {
				text := expand(string(body))
				switch {
				case !out.HeadOpen() || out.Header()["Content-Length"] == nil:
				case headAlone(out, body):
					delete(out.Header(), "Content-Length") // it is that of the text before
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
