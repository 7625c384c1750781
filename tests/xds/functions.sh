# shellcheck shell=sh
# The functions for the commands of the cases in this directory. IP, TD, LICTOR, ENVOY and ADMIN come from the test.
export CONSUL_HTTP_ADDR="$IP:8500" no_proxy='*'

lictor() { "$LICTOR" "$@"; }

put() { curl -sS --fail-with-body -X PUT "$IP:8500/v1/$1" -d "$2"; }

# Writes a config entry: entry KIND NAME OTHER_KEYS
entry() { put config "{\"Kind\": \"$1\", \"Name\": \"$2\", $3}"; }

# Prints the format for the status of a response. With SEEN=1, it also has what the service has received.
format() { if [ -n "${SEEN:-}" ]; then echo '%{http_code} %header{x-seen} '; else echo '%{http_code} '; fi; }

# Sends a request, and prints the status and the body.
get() {
    curl -sk --path-as-is -m 30 -o body -w "$(format)" "$@"
    [ ! -e body ] || { cat body && rm body; }
}

# Prints the status of a request for each path: statuses SERVICE PORT PATH...
statuses() {
    certificate=$(leaf "$1") && port=$2 && shift 2
    for path; do set -- "$@" -o body "https://$IP:$port$path" && shift; done
    curl -sk --path-as-is -g -m 30 --cert "$certificate" -w '%{http_code} ' "$@"
}

# Prints the different responses to 40 requests.
sample() { curl -s -m 30 -w '\n' "$1?[1-40]" | sort -u; }

# Sends a request with the certificate of a service, and prints its status: as SERVICE CURL_ARGUMENT...
as() {
    certificate=$(leaf "$1") && shift
    curl -sk --path-as-is -m 30 -o body -w "$(format)" --cert "$certificate" "$@"
}

# Prints for each service what it receives without sending anything: greetings PORT SERVICE...
greetings() {
    port=$1 && shift
    for service; do
        line=$(openssl s_client -quiet -connect "$IP:$port" -cert "$(leaf "$service")" </dev/null 2>/dev/null)
        echo "${line:--}"
    done
}

# Asks for a WebSocket at the port 9191, and sends a line at once. Prints the status and the echo: websocket PATH LINE
websocket() {
    printf 'GET %s HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: WebSocket\r\n\r\n%s\r\nbye\r\n' "$1" "$2" |
        curl -s -m 30 "telnet://$IP:9191" | tr -d '\r' | sed -n -e 's/^HTTP[^ ]* \([0-9]*\).*/\1/p' -e '/^api: /p'
}

# Prints the name of a file with a certificate and its key. The argument is a service, or the alternative names of a
# certificate that is signed with the exported root.
leaf() {
    file=$(echo "$1" | cksum | tr ' ' -).pem
    [ -e "$file" ] || case $1 in
    URI:*)
        lictor connect ca export >root.pem
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -CA root.pem -CAkey root.pem \
            -addext "subjectAltName=$1" -addext basicConstraints=CA:FALSE -keyout "$file" -out "$file" 2>/dev/null
        ;;
    *) printf '%b' "$(curl -s "$IP:8500/v1/agent/connect/ca/leaf/$1" | grep -o -e '-----BEGIN[^"]*' | tr -d '\n')" >"$file" ;;
    esac
    echo "$file"
}

# Prints a part of a resource that the last Envoy has: show TYPE START_OF_NAME JQ_FILTER
show() {
    curl -s "$ADMIN/config_dump?include_eds" | jq -cS --arg type ".$1" --arg name "$2" \
        '[.. | objects | select((."@type" // "" | endswith($type)) and (.name // .cluster_name | startswith($name)))]
         | sort_by(.name // .cluster_name)[] | '"$3"
}

names() { show "$1" "" '.name // .cluster_name' | tr -d '"'; }

# Prints what the agent has left out of the configuration of its proxies.
warnings() { lictor connect status -format json | jq -r '.Proxies[].Details[]'; }

# Calls a method of gRPC with the message in the file `empty`, and prints the status: grpc PORT METHOD
grpc() {
    curl -s -m 30 --http2-prior-knowledge -D - -o body -H 'content-type: application/grpc' -H 'te: trailers' \
        --data-binary @empty "$IP:$1/hashicorp.consul.$2" | sed -n 's/^grpc-status: //p'
}
