# Selects the test files, and downloads the sources of Redis that contain them. Source this from bash.
# Sets `units_7` and `units_8`, the files to take from Redis 7.0 and from Redis 8.0.

units=(type/{string,incr,hash,hash-field-expire,list,set,zset,stream,stream-cgroups} bitops bitfield hyperloglog geo dump sort pubsub
    expire keyspace scan protocol multi scripting functions tracking)
[[ -z ${REDIS_UNITS:-} ]] || read -ra units <<<"$REDIS_UNITS"
units_7=() units_8=()
for unit in "${units[@]}"; do
    if [[ $unit == type/hash-field-expire ]]; then units_8+=("$unit"); else units_7+=("$unit"); fi
done

# fetch_sources DIR: downloads the source trees that are needed and not given, and exports REDIS_SOURCE and REDIS_8_SOURCE.
fetch_sources() {
    local debian_source=${BASH_SOURCE[0]%/*}/../debian-source.sh
    if ((${#units_7[@]})) && [[ -z ${REDIS_SOURCE:-} ]]; then
        export REDIS_SOURCE=$1/redis-7
        "$debian_source" bookworm redis "$REDIS_SOURCE" || return
    fi
    if ((${#units_8[@]})) && [[ -z ${REDIS_8_SOURCE:-} ]]; then
        export REDIS_8_SOURCE=$1/redis-8
        "$debian_source" trixie redis "$REDIS_8_SOURCE" --upstream
    fi
}
