// Calls a gRPC target until it is killed, and prints one line for each call: the response, or the error.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	// Registers the scheme xds.
	_ "google.golang.org/grpc/xds"
)

func main() {
	channel, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	for {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		var name wrapperspb.StringValue
		if err := channel.Invoke(ctx, "/test.Backend/Name", &wrapperspb.StringValue{}, &name); err != nil {
			fmt.Printf("error: %q\n", err)
		} else {
			fmt.Println(name.Value)
		}
		cancel()
		time.Sleep(time.Millisecond)
	}
}
