package shop;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.springframework.boot.Banner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.config.server.EnableConfigServer;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.core.env.EnumerablePropertySource;
import org.springframework.core.io.DefaultResourceLoader;
import tools.jackson.databind.json.JsonMapper;

/**
 * Runs Spring Cloud Config Server. For each line of its input it also starts a client, and prints
 * what that client ends up with. One process does both, because a JVM is slow to start.
 */
public class Comparison {
    @EnableAutoConfiguration
    @EnableConfigServer
    static class Server {}

    static class Client {}

    /** The folder `jar` stands for the files in the client's jar. */
    record Start(String jar, List<String> arguments) {}

    public static void main(String[] arguments) throws Exception {
        var output = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        System.setOut(System.err); // for Spring's log
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var json = new JsonMapper();
        try (var server = SpringApplication.run(Server.class, arguments)) {
            output.println(server.getEnvironment().getProperty("local.server.port"));
            for (String line; (line = input.readLine()) != null; ) {
                output.println(json.writeValueAsString(run(json.readValue(line, Start.class))));
            }
        }
    }

    static Map<String, Object> run(Start start) throws Exception {
        var jar = new URLClassLoader(new URL[] {Path.of(start.jar()).toUri().toURL()});
        var client = new SpringApplication(new DefaultResourceLoader(jar), Client.class);
        client.setWebApplicationType(WebApplicationType.NONE);
        client.setApplicationContextFactory(type -> new GenericApplicationContext());
        client.setBannerMode(Banner.Mode.OFF);
        client.setRegisterShutdownHook(false);
        // The others would act on the values, for example by opening a log file.
        client.setListeners(
                client.getListeners().stream()
                        .filter(it -> it.getClass().getName().contains("EnvironmentPostProcessor"))
                        .toList());
        try (jar;
                var context = client.run(start.arguments().toArray(String[]::new))) {
            var environment = context.getEnvironment();
            return Map.of("profiles", environment.getActiveProfiles(), "values", values(environment));
        } catch (RuntimeException error) {
            return Map.of("error", NestedExceptionUtils.getMostSpecificCause(error).toString());
        }
    }

    /** For each name in a file, the text of the first source that has it. */
    static Map<String, String> values(ConfigurableEnvironment environment) {
        var found = new LinkedHashMap<String, String>();
        for (var source : environment.getPropertySources()) {
            if (source.getName().matches("configserver:.*|Config resource.*")
                    && source instanceof EnumerablePropertySource<?> file) {
                for (String name : file.getPropertyNames()) {
                    found.putIfAbsent(name, String.valueOf(file.getProperty(name)));
                }
            }
        }
        return found;
    }
}
