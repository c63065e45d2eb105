// Package repo proves that the imports follow the layers, that the stable Go API matches its golden file, and that the links,
// test names and examples in the documentation are valid.
//
// It needs only Go. The tag integration adds the tests that need MkDocs and Git.
package repo
