package shop;

import com.netflix.appinfo.AmazonInfo;
import com.netflix.appinfo.InstanceInfo;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.netflix.eureka.EurekaServiceInstance;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Registers with Eureka, and shows the instances that its load balancer would use. */
@SpringBootApplication
@RestController
public class Client {
    private final DiscoveryClient discovery;

    Client(DiscoveryClient discovery) {
        this.discovery = discovery;
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Client.class, arguments);
    }

    @GetMapping("/instances")
    Map<String, List<Object>> instances() {
        Map<String, List<Object>> found = new TreeMap<>();
        for (String service : discovery.getServices()) {
            for (ServiceInstance each : discovery.getInstances(service)) {
                InstanceInfo info = ((EurekaServiceInstance) each).getInstanceInfo();
                Object place = info.getDataCenterInfo() instanceof AmazonInfo amazon
                    ? amazon.getMetadata() : info.getDataCenterInfo().getName();
                found.put(each.getInstanceId(), Arrays.asList(
                    service, each.getUri(), each.getMetadata(), place, info.getIPAddr(),
                    info.getASGName(), info.getHealthCheckUrl(), info.getSecurePort(),
                    info.getLeaseInfo().getDurationInSecs()));
            }
        }
        return found;
    }
}
