// Prints the settings that viper reads from the key of an agent: settings ADDRESS KEY FORMAT
package main

import (
	"encoding/json"
	"log"
	"os"

	"github.com/spf13/viper"
	_ "github.com/spf13/viper/remote"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	check(viper.AddRemoteProvider("consul", os.Args[1], os.Args[2]))
	viper.SetConfigType(os.Args[3])
	check(viper.ReadRemoteConfig())
	check(json.NewEncoder(os.Stdout).Encode(viper.AllSettings()))
}
