# shellcheck shell=sh
while echo "it works" >>/logs/worker.log; do sleep 5; done
