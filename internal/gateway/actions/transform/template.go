package transform

import (
	"fmt"
	"strconv"

	"github.com/cohortd/cohort/router"
)

// template builds template:, which expands capture groups and variables in the response body.
func template(budget *router.BufferBudget, limit int) router.ActionBuilder {
	tooLong := fmt.Errorf("template: response body is larger than %d bytes", limit)
	return func(_ string, s *router.RuleScope) (router.Action, error) {
		prepare := s.RuntimeTemplate()
		return func(r *router.Request) router.Verdict {
			expand := prepare(r)
			r.BufferBody(budget, func(out *router.FilterOutput, body []byte) error {
				text := expand(string(body))
				switch {
				case !out.HeadersMutable() || out.Header()["Content-Length"] == nil:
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
