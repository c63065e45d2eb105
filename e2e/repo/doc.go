// Package repo proves that the imports follow the layers, and that the links, test names and examples in the documentation
// are valid.
//
// It needs only Go. The tag integration adds the tests that need MkDocs and Git.
package repo
