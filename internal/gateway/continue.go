package gateway

import (
	"maps"
	"net/http"
	"reflect"
)

// expectsContinue reports whether the client of an HTTP/1 request waits for 100 Continue before it sends the body.
// net/http has already refused every other expectation.
func expectsContinue(r *http.Request) bool {
	return r.ProtoAtLeast(1, 1) && r.Header.Get("Expect") != ""
}

// sendContinue sends 100 Continue, without the headers that are already set for the final response.
func (w *responseWriter) sendContinue() {
	header := w.Header()
	final := maps.Clone(header)
	clear(header)
	w.WriteHeader(http.StatusContinue)
	maps.Copy(header, final)
}

// forgetExpectation makes the ResponseWriter of net/http treat its request like one without an Expect header. Call it
// after the final WriteHeader.
//
// Before net/http sends the headers of the response, it would check whether the body has ended, to close the connection
// otherwise. [responseWriter.WriteHeader] has already decided that. The check takes a lock that a read of the body holds while
// it waits for the client, so a client that waits for the response would never get it. No API skips the check, and a chunked
// body cannot resume an interrupted read. This function therefore clears the unexported field that enables the check.
func forgetExpectation(w http.ResponseWriter) {
	field := reflect.ValueOf(w).Elem().FieldByName("ecReader")
	if field.IsValid() { // another release of Go may not have it
		reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().SetZero()
	}
}
