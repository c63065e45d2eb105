// Package harness runs clusters of real cohort processes.
//
// A suite calls [Main] from its TestMain. A test calls [NewCluster], adjusts the fields of each [Node], starts them, and
// polls with [WaitUntil]. Functions that return no error fail the test instead. When the test ends, every process of the
// cluster is killed, and after a failure the logs are printed.
package harness
