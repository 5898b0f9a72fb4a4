package shop;

import java.io.IOException;
import java.util.List;
import java.util.Map;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.loadbalancer.LoadBalancerClient;
import org.springframework.core.env.Environment;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.RestController;

/** A service that registers itself, reads its configuration and finds other services. */
@SpringBootApplication
@RestController
public class Shop {
    record Settings(List<String> hosts, int pool, String password, Map<String, String> routes) {}

    private final DiscoveryClient discovery;
    private final LoadBalancerClient balancer;
    private final Environment environment;

    @Value("${greeting}")
    private String greeting;

    Shop(DiscoveryClient discovery, LoadBalancerClient balancer, Environment environment) {
        this.discovery = discovery;
        this.balancer = balancer;
        this.environment = environment;
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Shop.class, arguments);
    }

    @GetMapping("/greeting")
    String greeting() {
        return greeting;
    }

    @GetMapping("/settings")
    Settings settings() {
        return Binder.get(environment).bindOrCreate("db", Bindable.of(Settings.class));
    }

    @GetMapping("/value/{name}")
    String value(@PathVariable String name) {
        return environment.getProperty("shop." + name);
    }

    @GetMapping("/call/{service}")
    byte[] call(@PathVariable String service) throws IOException {
        try (var body = balancer.choose(service).getUri().toURL().openStream()) {
            return body.readAllBytes();
        }
    }

    @GetMapping("/services")
    List<String> services() {
        return discovery.getServices();
    }
}
