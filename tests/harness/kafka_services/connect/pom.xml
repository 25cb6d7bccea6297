<!-- Kafka Connect and Debezium's PostgreSQL connector, for the tests. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>stoa</groupId>
  <artifactId>connect</artifactId>
  <version>1</version>
  <dependencies>
    <!-- It depends on the matching version of the Kafka Connect runtime. -->
    <dependency>
      <groupId>io.debezium</groupId>
      <artifactId>debezium-embedded</artifactId>
      <version>3.8.0.Final</version>
    </dependency>
    <dependency>
      <groupId>io.debezium</groupId>
      <artifactId>debezium-connector-postgres</artifactId>
      <version>3.8.0.Final</version>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-simple</artifactId>
      <version>1.7.36</version>
    </dependency>
  </dependencies>
</project>
