// Program certificates makes certificate chains as people have them, and wrong ones, for the tests of ringd's TLS.
//
//	certificates generate DIR   writes DIR/trusted.pem, DIR/server.pem with its key, and each case as DIR/cases/NAME.pem
//	certificates try DIR URL    shows each case to a server as a client's and prints whether it was served
//	certificates judge DIR      prints whether Go takes each case as that of a server with each of some names
//	certificates greet DIR ADDRESS  connects with unusual server names (SNI) and prints whether it was served
//
// What is printed is one line of JSON for each verdict.
package main

import (
	"fmt"
	"os"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "certificates:", err)
		os.Exit(1)
	}
}

func run(arguments []string) error {
	switch {
	case len(arguments) == 2 && arguments[0] == "generate":
		return generate(arguments[1])
	case len(arguments) == 3 && arguments[0] == "try":
		return try(arguments[1], arguments[2])
	case len(arguments) == 2 && arguments[0] == "judge":
		return judge(arguments[1])
	case len(arguments) == 3 && arguments[0] == "greet":
		return greet(arguments[1], arguments[2])
	}
	return fmt.Errorf("%q is none of: generate DIR, try DIR URL, judge DIR, greet DIR ADDRESS", arguments)
}
