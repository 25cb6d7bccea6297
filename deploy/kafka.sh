#!/usr/bin/env bash
# Runs a single Apache Kafka broker on 127.0.0.1, for trying out and testing `stoa ingest`. Not for production.
set -euo pipefail

usage() {
  cat <<'END'
Usage: deploy/kafka.sh COMMAND

Commands:
  start                      Start the broker and wait until it is ready. Topics from earlier runs are kept
  stop                       Stop the broker
  produce TOPIC [OPTION]...  Write each line of standard input as a record. Options go to Kafka's console producer
  fetch                      Only download Kafka

Environment:
  STOA_KAFKA_PORT             Port for clients [default: 9092]
  STOA_KAFKA_CONTROLLER_PORT  Port of the KRaft controller [default: the next port]
  STOA_KAFKA_DIR              Directory for data and logs. Delete it to start over [default: target/kafka/broker]
  STOA_KAFKA_DOWNLOADS        Directory for downloads [default: target/kafka]
  STOA_KAFKA_CLUSTER_ID       Cluster ID of a new data directory [default: random]
  STOA_KAFKA_PROPERTIES       More server properties, one NAME=VALUE on each line. They override the defaults

Needs Java 25 or later, and Maven for the first download.
END
}

version=4.4.0
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
port=${STOA_KAFKA_PORT:-9092}
dir=${STOA_KAFKA_DIR:-$repository/target/kafka/broker}
jars=${STOA_KAFKA_DOWNLOADS:-$repository/target/kafka}/kafka-$version
# A busy machine can take this long to start or stop a JVM.
wait_seconds_max=180
# The quick compiler and the serial collector start fastest on few cores.
java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -cp "$jars/*"
  -Dorg.slf4j.simpleLogger.defaultLogLevel=warn)

fail() {
  printf 'error: %s\n' "$1" >&2
  exit 1
}

need_java() {
  local major
  major=$(java -version 2>&1 | sed -n 's/.* version "\([0-9]*\).*/\1/p') || true
  [ "${major:-0}" -ge 25 ] || fail 'Kafka needs Java 25 or later. Install it, and put its java on PATH'
}

fetch() {
  [ ! -d "$jars" ] || return 0
  command -v mvn >/dev/null || fail 'downloading Kafka needs Maven. On Debian or Ubuntu: apt-get install maven'
  echo "Downloading Apache Kafka $version to $jars" >&2
  mkdir -p "$(dirname "$jars")"
  local work
  work=$(mktemp -d "$jars.XXXXXX")
  cat >"$work/pom.xml" <<END
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>stoa</groupId><artifactId>kafka</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>$version</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-tools</artifactId><version>$version</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
  </dependencies>
</project>
END
  # slf4j-simple replaces Log4j as the logging backend, because it needs no configuration file.
  if ! mvn --quiet --batch-mode --file "$work/pom.xml" dependency:copy-dependencies -DoutputDirectory=jars \
    -DexcludeArtifactIds=log4j-slf4j-impl,log4j-1.2-api >&2; then
    rm -rf "$work"
    fail 'Maven could not download Kafka'
  fi
  [ -d "$jars" ] || mv "$work/jars" "$jars"
  rm -rf "$work"
}

listening() {
  (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null
}

# Sets `pid`. The command line tells the broker from a later process with the same ID.
running() {
  pid=$(cat "$dir/pid" 2>/dev/null) && [[ $(ps -ww -o args= -p "$pid") == *" kafka.Kafka "* ]]
}

configure() {
  cat >"$dir/server.properties" <<END
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$controller_port
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller_port
log.dirs=$(cd "$dir" && pwd)/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
log.cleaner.dedupe.buffer.size=16777216
# After a crash, the broker can register again only once its previous session has expired.
broker.heartbeat.interval.ms=500
broker.session.timeout.ms=6000
${STOA_KAFKA_PROPERTIES:-}
END
}

fail_with_log() {
  tail -n 20 "$dir/kafka.log" >&2
  fail "$1. Its log is $dir/kafka.log"
}

launch() {
  local each id
  need_java
  for each in "$port" "$controller_port"; do
    ! listening "$each" || fail "port $each is in use. Stop the program that uses it, or set STOA_KAFKA_PORT"
  done
  fetch
  mkdir -p "$dir"
  configure
  [ ! -f "$dir/kafka.log" ] || mv "$dir/kafka.log" "$dir/kafka.previous.log"
  if [ ! -f "$dir/data/meta.properties" ]; then
    # A cluster ID is 16 bytes in URL-safe Base64.
    id=${STOA_KAFKA_CLUSTER_ID:-$(od -An -N11 -tx1 /dev/urandom | tr -d ' \n' | cut -c1-21)A}
    "${java[@]}" kafka.tools.StorageTool format --config "$dir/server.properties" \
      --cluster-id "$id" >"$dir/kafka.log" 2>&1 ||
      fail_with_log 'Kafka could not format its data directory'
  fi
  : >>"$dir/kafka.log"
  # In its own process group, so that Ctrl-C in this terminal does not stop it.
  set -m
  nohup "${java[@]}" -Xmx512m -Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info \
    -Dorg.slf4j.simpleLogger.showDateTime=true -Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS \
    kafka.Kafka "$dir/server.properties" </dev/null >>"$dir/kafka.log" 2>&1 &
  set +m
  pid=$!
  disown
  echo "$pid" >"$dir/pid"
}

start() {
  running || launch
  SECONDS=0
  until grep -q 'Kafka Server started' "$dir/kafka.log"; do
    kill -0 "$pid" 2>/dev/null || fail_with_log 'Kafka exited while starting'
    [ "$SECONDS" -lt "$wait_seconds_max" ] || fail_with_log "Kafka is not ready after $wait_seconds_max seconds"
    sleep 0.1
  done
  listening "$port" || fail "the broker in $dir is running on another port. Stop it first, or set STOA_KAFKA_DIR"
  echo "Kafka is running on 127.0.0.1:$port"
}

stop() {
  if ! running; then
    echo 'Kafka is not running'
    return
  fi
  kill "$pid" 2>/dev/null || true
  SECONDS=0
  while running; do
    [ "$SECONDS" -lt "$wait_seconds_max" ] || kill -KILL "$pid" 2>/dev/null || true
    sleep 0.1
  done
  rm -f "$dir/pid"
  echo 'Kafka has stopped'
}

produce() {
  need_java
  listening "$port" || fail "no broker is running on 127.0.0.1:$port. Run: $0 start"
  fetch
  # The producer warns while the broker creates a new topic.
  exec "${java[@]}" -Dorg.slf4j.simpleLogger.defaultLogLevel=error org.apache.kafka.tools.ConsoleProducer \
    --bootstrap-server "127.0.0.1:$port" --topic "$@"
}

[[ $port =~ ^[1-9][0-9]{0,4}$ ]] && [ "$port" -lt 65535 ] || fail "STOA_KAFKA_PORT must be a port number, not '$port'"
controller_port=${STOA_KAFKA_CONTROLLER_PORT:-$((port + 1))}

case "${1:-}:$#" in
  start:1 | stop:1 | fetch:1) "$1" ;;
  produce:1) fail 'produce needs a topic' ;;
  produce:*) produce "${@:2}" ;;
  help:1 | --help:1 | -h:1) usage ;;
  *)
    usage >&2
    exit 2
    ;;
esac
