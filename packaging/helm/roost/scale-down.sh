#!/bin/sh
# Removes the nodes whose ids are in LEAVING, through the API of any host in STAYING. It can be repeated.

# The token goes through a pipe, so that no list of processes shows it. No certificate names a pod.
post() {
    for attempt in 1 2 3; do
        for host in $STAYING; do
            reply=$(echo "Authorization: Bearer $TOKEN" |
                curl --silent --show-error --insecure --noproxy '*' --connect-timeout 5 --request POST --header @- \
                    --write-out ' %{http_code}' "https://$host:1080/api/v1/nodes/$1") || continue
            echo "$1, attempt $attempt: $reply"

            # A node that is not found has been removed already.
            case $reply in *' 200' | *' 404') return ;; esac
        done
        sleep 2
    done
    return 1
}

for node in $LEAVING; do post "$node/drain"; done

# A drained node fails its readiness probe, and the Services then send it no more clients.
sleep 10

for node in $LEAVING; do post "$node/remove"; done
