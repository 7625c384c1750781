package main

import (
	"fmt"
	"time"

	"github.com/hashicorp/consul/api"
)

// Keeps a table of routes in the way of proxies such as Fabio, and prints each new one. It waits for the list of all
// checks, and then reads the service. If that read fails, the service has no routes until the list changes again.
func routes() {
	options := &api.QueryOptions{RequireConsistent: true}
	for {
		_, meta, err := client.Health().State(api.HealthAny, options)
		if err != nil {
			fmt.Println("no list of checks")
			time.Sleep(50 * time.Millisecond)
			continue
		}
		options.WaitIndex = meta.LastIndex
		instances, _, _ := client.Catalog().Service("web", "", &api.QueryOptions{RequireConsistent: true})
		ports := []int{}
		for _, instance := range instances {
			ports = append(ports, instance.ServicePort)
		}
		fmt.Println("routes", ports)
	}
}
