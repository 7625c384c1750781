<?xml version="1.0" encoding="UTF-8"?>
<!-- The libraries of Client.java. `.ci/install` copies those of each profile into a folder. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>lictor.test</groupId>
  <artifactId>grpc-client</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>io.grpc</groupId>
      <artifactId>grpc-xds</artifactId>
      <version>${grpc.version}</version>
    </dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.11.0</version>
      </plugin>
    </plugins>
  </build>
  <profiles>
    <profile>
      <id>old</id>
      <properties>
        <grpc.version>1.58.0</grpc.version>
      </properties>
    </profile>
    <profile>
      <id>current</id>
      <properties>
        <grpc.version>1.86.0</grpc.version>
      </properties>
    </profile>
  </profiles>
</project>
