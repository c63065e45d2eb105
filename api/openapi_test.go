package api

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"
)

// The tests in this file compare openapi.yaml with the types. Package node compares it with real routes and responses.

func loadOpenAPI(t *testing.T) *openapi3.T {
	t.Helper()
	doc, err := openapi3.NewLoader().LoadFromFile("openapi.yaml")
	if err == nil {
		err = doc.Validate(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	return doc
}

// Real responses omit empty fields, so this test covers the fields that they do not show.
func TestOpenAPISchemasMatchTypes(t *testing.T) {
	schemas := loadOpenAPI(t).Components.Schemas
	for _, v := range []any{
		Status{},
		Error{},
		CacheRequest{},
		CacheResponse{},
		DrainResponse{},
		StepDownResponse{},
		LordResponse{},
		ClearLegionResponse{},
		MaintenanceResponse{},
		ForgetResponse{}, // with all nested types
		LeaveResponse{},
		UpgradeRequest{},
		UpgradeAccepted{},
		Rollout{},
		UpstreamCheck{},
		Unconfirmed{},
		AuthTestRequest{},
		AuthTestResponse{},
		AlarmRequest{},
		AlarmResponse{},
		LimitKey{},
		LimitCheckRequest{},
		LimitDecision{},
		LimitSetRequest{},
		LimitResponse{},
		LimitKeyState{},
		LimitTop{},
		LimitCounts{},
		LimitHistory{},
		LimitReserveRequest{},
		SettleRequest{},
		Settlement{},
		LimitImportRequest{},
		LimitImportResult{},
		LimitUsagePage{},
		LimitKeyPage{},
		TokenResponse{},
		DaemonList{},
		DaemonLogs{},
		EventList{},
		LockList{},
		AcquireLockRequest{},
		AcquireLockResponse{},
		RenewLockRequest{},
		RenewLockResponse{},
		ReleaseLockRequest{},
		ReleaseLockResponse{},
		ClockResponse{},
	} {
		typ := reflect.TypeOf(v)
		compareSchema(t, typ.Name(), typ, schemas[typ.Name()])
	}
}

func compareSchema(t *testing.T, where string, typ reflect.Type, ref *openapi3.SchemaRef) {
	if ref == nil {
		t.Errorf("%s is not documented", where)
		return
	}

	if typ.Kind() == reflect.Pointer {
		typ = typ.Elem()
	}
	schema, want := ref.Value, "integer"

	switch {
	case typ.Kind() == reflect.String, typ == reflect.TypeFor[time.Time](), typ == reflect.TypeFor[[]byte]():
		want = "string"
	case typ.Kind() == reflect.Bool:
		want = "boolean"
	case typ.Kind() == reflect.Slice:
		want = "array"
		compareSchema(t, where+"[]", typ.Elem(), schema.Items)
	case typ.Kind() == reflect.Map:
		want = "object"
		compareSchema(t, where+"[]", typ.Elem(), schema.AdditionalProperties.Schema)
	case typ.Kind() == reflect.Struct:
		want = "object"
		unmatched := maps.Clone(schema.Properties)
		for _, field := range reflect.VisibleFields(typ) {
			if field.Anonymous || field.Tag.Get("json") == "-" {
				continue
			}
			name, _, optional := strings.Cut(field.Tag.Get("json"), ",")
			if optional && slices.Contains(schema.Required, name) {
				t.Errorf("%s.%s is documented as required, but may be omitted", where, name)
			}
			compareSchema(t, where+"."+name, field.Type, schema.Properties[name])
			delete(unmatched, name)
		}
		for name := range unmatched {
			t.Errorf("%s.%s is documented, but does not exist", where, name)
		}
	}

	if !schema.Type.Is(want) {
		t.Errorf("%s is documented as %v, want %s", where, schema.Type, want)
	}
}
