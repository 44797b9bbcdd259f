# server/tests/clients/test_openapi.py checks this file against the declared routes and a running node.
openapi: 3.1.0
info:
  title: Millrace HTTP API
  version: v1
  description: |
    Durable streams of records, grouped in basins. The API is compatible with S2's v1 API, and additions are marked
    "Not in S2". docs/reference/http-api.md explains sessions, command records and limits. The Durable Streams protocol
    has its own specification.

    Ignore response fields that you do not know, because later releases may add some.
servers:
  - url: http://127.0.0.1:8080
tags:
  - name: basins
  - name: streams
  - name: records
  - name: queues
    description: |
      Not in S2. Every request needs `read` on the queue and on its whole prefix. See docs/guides/queues.md.
  - name: tokens
  - name: usage
  - name: locations
    description: |
      Each cluster of an account is a location, which its `location` setting names. Any node answers a request for any
      basin. See docs/operate/locations.md.
  - name: imports
    description: |
      Not in S2. `millrace copy` uses imports to create streams with the sequence numbers and timestamps of their
      source. Every request can be repeated safely.

      After beginning an import, the importer appends, reads and checks the tail through the usual routes, with the
      `millrace-import` header. Each batch needs `match_seq_num`, and each record a `timestamp`, which is stored as given.

      Until the import ends, other clients get 502 `hot_server` for the stream in every protocol, the init file skips it,
      and retention and delete-on-empty do not apply.

      Skipping and ending wait until the stream is flushed and unloaded. If that takes more than 30 seconds, they answer
      503 `unavailable`. Stop appending to the stream and following it, then retry.
  - name: monitoring
    description: The health checks need no token, and also answer while the node starts.

paths:
  /v1/basins:
    get:
      operationId: listBasins
      tags: [basins]
      summary: List basins
      security: [{token: [list-basins]}]
      parameters:
        - $ref: "#/components/parameters/Prefix"
        - $ref: "#/components/parameters/StartAfter"
        - $ref: "#/components/parameters/Limit"
      responses:
        "200":
          description: One page, in byte order of the names.
          content: {application/json: {schema: {$ref: "#/components/schemas/BasinPage"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: createBasin
      tags: [basins]
      summary: Create a basin
      security: [{token: [create-basin]}]
      parameters:
        - $ref: "#/components/parameters/RequestToken"
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CreateBasinRequest"}}}
      responses:
        "200": {$ref: "#/components/responses/Basin"}
        "201": {$ref: "#/components/responses/Basin"}
        default: {$ref: "#/components/responses/Error"}
  /v1/basins/{basin}:
    parameters:
      - $ref: "#/components/parameters/Basin"
    get:
      operationId: getBasinConfig
      tags: [basins]
      summary: Get a basin's configuration
      security: [{token: [get-basin-config]}]
      responses:
        "200":
          description: The configuration.
          content: {application/json: {schema: {$ref: "#/components/schemas/BasinConfig"}}}
        default: {$ref: "#/components/responses/Error"}
    put:
      operationId: ensureBasin
      tags: [basins]
      summary: Create a basin, or replace its configuration
      description: |
        Without `config`, an existing basin is left unchanged. With it, omitted fields return to their defaults,
        except `stream_cipher` and the default `retention_policy`, which are kept. Configuration at the wrong level of the body gets 400.
      security: [{token: [create-basin, reconfigure-basin]}]
      requestBody:
        content: {application/json: {schema: {$ref: "#/components/schemas/EnsureBasinRequest"}}}
      responses:
        "200": {$ref: "#/components/responses/Basin"}
        "201": {$ref: "#/components/responses/Basin"}
        default: {$ref: "#/components/responses/Error"}
    patch:
      operationId: reconfigureBasin
      tags: [basins]
      summary: Change part of a basin's configuration
      security: [{token: [reconfigure-basin]}]
      description: An omitted field keeps its value. `null` resets a field, but leaves the two booleans unchanged.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/BasinConfig"}}}
      responses:
        "200":
          description: The new configuration.
          content: {application/json: {schema: {$ref: "#/components/schemas/BasinConfig"}}}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: deleteBasin
      tags: [basins]
      summary: Delete a basin and its streams
      security: [{token: [delete-basin]}]
      parameters:
        - name: if_empty
          in: query
          description: Not in S2. Answers 409 if the basin has a stream, even outside the token's scope. A stream that is created during the request may be missed.
          schema: {type: boolean}
      responses:
        "202": {description: The deletion continues in the background.}
        default: {$ref: "#/components/responses/Error"}

  /v1/streams:
    parameters:
      - $ref: "#/components/parameters/BasinHeader"
    get:
      operationId: listStreams
      tags: [streams]
      summary: List a basin's streams
      security: [{token: [list-streams]}]
      parameters:
        - $ref: "#/components/parameters/Prefix"
        - $ref: "#/components/parameters/StartAfter"
        - $ref: "#/components/parameters/Limit"
        - name: summary
          in: query
          description: Not in S2. Adds `summary` to each stream, and limits a page to 100 streams. It renews no TTL.
          schema: {type: boolean}
      responses:
        "200":
          description: One page, in byte order of the names.
          content: {application/json: {schema: {$ref: "#/components/schemas/StreamPage"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: createStream
      tags: [streams]
      summary: Create a stream
      security: [{token: [create-stream]}]
      parameters:
        - $ref: "#/components/parameters/RequestToken"
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CreateStreamRequest"}}}
      responses:
        "201": {$ref: "#/components/responses/Stream"}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}:
    parameters:
      - $ref: "#/components/parameters/BasinHeader"
      - $ref: "#/components/parameters/Stream"
    get:
      operationId: getStreamConfig
      tags: [streams]
      summary: Get a stream's configuration
      security: [{token: [get-stream-config]}]
      responses:
        "200":
          description: The configuration.
          content: {application/json: {schema: {$ref: "#/components/schemas/StreamConfig"}}}
        default: {$ref: "#/components/responses/Error"}
    put:
      operationId: ensureStream
      tags: [streams]
      summary: Create a stream, or replace its configuration
      description: |
        Omitted fields take the basin's defaults, with two exceptions for an existing stream: an omitted
        `retention_policy` never shortens the retention of a stream that has been used, and an omitted
        `delete_on_empty` never enables or shortens it. A `config` wrapper gets 400.
      security: [{token: [create-stream, reconfigure-stream]}]
      requestBody:
        content: {application/json: {schema: {$ref: "#/components/schemas/StreamConfig"}}}
      responses:
        "200": {$ref: "#/components/responses/Stream"}
        "201": {$ref: "#/components/responses/Stream"}
        default: {$ref: "#/components/responses/Error"}
    patch:
      operationId: reconfigureStream
      tags: [streams]
      summary: Change part of a stream's configuration
      security: [{token: [reconfigure-stream]}]
      description: An omitted field keeps its value, and `null` resets it.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              anyOf:
                - $ref: "#/components/schemas/StreamConfig"
                - type: object
                  required: [queue]
                  properties:
                    queue:
                      type: object
                      description: Not in S2, and only for a queue.
                      required: [max_attempts]
                      properties:
                        max_attempts: {type: integer, minimum: 1}
      responses:
        "200":
          description: The new configuration.
          content: {application/json: {schema: {$ref: "#/components/schemas/StreamConfig"}}}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: deleteStream
      tags: [streams]
      summary: Delete a stream
      security: [{token: [delete-stream]}]
      responses:
        "202": {description: The name stays taken for the time in the `deletion-grace` setting.}
        default: {$ref: "#/components/responses/Error"}

  /v1/streams/{stream}/records:
    parameters:
      - $ref: "#/components/parameters/Stream"
      - $ref: "#/components/parameters/Format"
      - $ref: "#/components/parameters/EncryptionKey"
      - $ref: "#/components/parameters/AutoCreateConfig"
      - $ref: "#/components/parameters/Importer"
      - $ref: "#/components/parameters/Traceparent"
    post:
      operationId: append
      tags: [records]
      summary: Append a batch of records atomically
      security: [{token: [append]}]
      description: |
        A `trim` command also needs the `trim` permission. The `fence` and `close` commands need `fence`.

        To use the messages of api/proto/s2/v1/s2.proto instead of JSON, set `content-type` or `accept` to
        `application/protobuf`. `content-type: s2s/proto` opens an append session.
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/AppendInput"}}}
      responses:
        "200":
          description: The batch is durable.
          content: {application/json: {schema: {$ref: "#/components/schemas/AppendAck"}}}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        default: {$ref: "#/components/responses/Error"}
    get:
      operationId: read
      tags: [records]
      summary: Read a batch of records, or follow the stream
      security: [{token: [read]}, {readLink: []}]
      description: |
        Give at most one of `seq_num`, `timestamp` and `tail_offset`. Without them, the read starts at the tail.

        `accept: application/protobuf` returns the `ReadBatch` of api/proto/s2/v1/s2.proto instead of JSON.
        `accept: text/event-stream` or `content-type: s2s/proto` opens a session, which sends many batches.
      parameters:
        - name: s2-basin
          in: header
          description: Required, unless a read link or the host names the basin.
          schema: {$ref: "#/components/schemas/BasinName"}
        - name: seq_num
          in: query
          description: Start at this sequence number.
          schema: {type: integer, format: int64}
        - name: timestamp
          in: query
          description: Start at the first record with this timestamp or a later one.
          schema: {type: integer, format: int64}
        - name: tail_offset
          in: query
          description: Start this many records before the tail.
          schema: {type: integer, format: int64}
        - name: clamp
          in: query
          description: Move a start beyond the tail to the tail. A resumed read ignores it.
          schema: {type: boolean}
        - name: count
          in: query
          description: The maximum number of records.
          schema: {type: integer, format: int64}
        - name: bytes
          in: query
          description: The maximum metered size of the records.
          schema: {type: integer, format: int64}
        - name: until
          in: query
          description: Stop before this timestamp.
          schema: {type: integer, format: int64}
        - name: wait
          in: query
          description: Seconds to wait for a record at the tail. Outside a session, the server waits at most 55.
          schema: {type: integer, format: int64}
        - name: last-event-id
          in: header
          description: |
            Resumes server-sent events after the batch with this ID. Clients that cannot set headers may send the query
            parameter `lastEventId` or `evs_last_event_id` instead (not in S2). The header takes precedence.
          schema: {type: string}
      responses:
        "200":
          description: One batch, which is empty if `wait` expired, or the events of a session.
          content:
            application/json: {schema: {$ref: "#/components/schemas/ReadBatch"}}
            text/event-stream: {schema: {type: string}}
        "204": {description: No server-sent events are left to send. This stops an `EventSource` from reconnecting.}
        "416":
          description: The read starts beyond the tail, or at the tail without being able to wait.
          content: {application/json: {schema: {$ref: "#/components/schemas/Tail"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/records/tail:
    get:
      operationId: checkTail
      tags: [records]
      summary: Get the next sequence number and the last timestamp
      security: [{token: [check-tail]}]
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
        - $ref: "#/components/parameters/Importer"
      responses:
        "200":
          description: The tail.
          content: {application/json: {schema: {$ref: "#/components/schemas/Tail"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/read-links:
    post:
      operationId: createReadLink
      tags: [records]
      summary: Create a signed URL that reads one stream
      security: [{token: [read]}]
      description: Not in S2. Nothing is stored, and the stream need not exist yet.
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
      requestBody:
        content: {application/json: {schema: {$ref: "#/components/schemas/ReadLinkRequest"}}}
      responses:
        "201":
          description: The link.
          content: {application/json: {schema: {$ref: "#/components/schemas/ReadLink"}}}
        default: {$ref: "#/components/responses/Error"}

  /v1/permissions:
    get:
      operationId: getPermissions
      tags: [tokens]
      summary: List the operations that the caller may use
      description: Not in S2. An omitted name stands for any name in the token's scope. The basin and stream need not exist.
      security: [{token: []}]
      parameters:
        - {name: basin, in: query, schema: {type: string}}
        - {name: stream, in: query, description: Needs `basin`., schema: {type: string}}
      responses:
        "200":
          description: The names of the operations, as in a token's `ops`.
          content:
            application/json:
              schema: {type: object, required: [operations], properties: {operations: {type: array, items: {type: string}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/access-tokens:
    get:
      operationId: listAccessTokens
      tags: [tokens]
      summary: List access tokens, without their secrets
      security: [{token: [list-access-tokens]}]
      parameters:
        - $ref: "#/components/parameters/Prefix"
        - $ref: "#/components/parameters/StartAfter"
        - $ref: "#/components/parameters/Limit"
      responses:
        "200":
          description: One page, in byte order of the IDs.
          content: {application/json: {schema: {$ref: "#/components/schemas/AccessTokenPage"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: issueAccessToken
      tags: [tokens]
      summary: Issue an access token
      security: [{token: [issue-access-token]}]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/IssueAccessTokenRequest"}}}
      responses:
        "201":
          description: The secret, which is shown only once.
          content: {application/json: {schema: {$ref: "#/components/schemas/IssuedAccessToken"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/access-tokens/{id}:
    delete:
      operationId: revokeAccessToken
      tags: [tokens]
      summary: Revoke an access token
      security: [{token: [revoke-access-token]}]
      parameters:
        - {name: id, in: path, required: true, schema: {$ref: "#/components/schemas/AccessTokenId"}}
        - name: cascade
          in: query
          description: |
            Not in S2. Also revokes the token's descendants, even if the token itself was revoked before. Fails with 403
            if one is outside the caller's scope, 404 if none is left, and 422 if the token has 15 or more issuers.
          schema: {type: boolean}
        - name: local
          in: query
          description: |
            Not in S2. A member cluster revokes the token itself and then tells the account's home, instead of
            forwarding the request. This works while the home is down. Other clusters ignore it.
          schema: {type: boolean}
      responses:
        "200":
          description: With `cascade`, the number of tokens that were revoked.
          content: {application/json: {schema: {$ref: "#/components/schemas/RevokedAccessTokens"}}}
          headers: {millrace-other-locations: {$ref: "#/components/headers/OtherLocations"}}
        "202":
          description: With `local`, the revocation holds in this cluster, and is passed on once the home answers.
          content: {application/json: {schema: {$ref: "#/components/schemas/RevokedAccessTokens"}}}
        "204":
          description: Only this token was revoked.
          headers: {millrace-other-locations: {$ref: "#/components/headers/OtherLocations"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/metrics:
    get:
      operationId: getAccountUsage
      tags: [usage]
      summary: Get the usage of the whole cluster
      security: [{token: [account-metrics]}]
      parameters:
        - $ref: "#/components/parameters/Start"
        - $ref: "#/components/parameters/End"
        - $ref: "#/components/parameters/Interval"
        - name: set
          in: query
          required: true
          description: The set `estimated-billable-usage` is always empty, and is not available by minute.
          schema: {type: string, enum: [active-basins, account-ops, estimated-billable-usage]}
      responses:
        "200": {$ref: "#/components/responses/Usage"}
        default: {$ref: "#/components/responses/Error"}
  /v1/metrics/{basin}:
    get:
      operationId: getBasinUsage
      tags: [usage]
      summary: Get the usage of a basin
      security: [{token: [basin-metrics]}]
      parameters:
        - $ref: "#/components/parameters/Basin"
        - $ref: "#/components/parameters/Start"
        - $ref: "#/components/parameters/End"
        - $ref: "#/components/parameters/Interval"
        - name: set
          in: query
          required: true
          description: The set `storage` is available only by hour.
          schema: {type: string, enum: [append-ops, append-throughput, read-ops, read-throughput, basin-ops, storage]}
        - name: byte_hours
          in: query
          description: With `storage`, returns the accumulation `byte_hours` instead of the size at the end of each hour. It lags by 15 seconds, and by up to a minute more below cluster version 6.
          schema: {type: boolean, default: false}
      responses:
        "200": {$ref: "#/components/responses/Usage"}
        default: {$ref: "#/components/responses/Error"}
  /v1/metrics/{basin}/{stream}:
    get:
      operationId: getStreamUsage
      tags: [usage]
      summary: Get the stored size of a stream, by minute only
      security: [{token: [stream-metrics]}]
      parameters:
        - $ref: "#/components/parameters/Basin"
        - $ref: "#/components/parameters/Stream"
        - $ref: "#/components/parameters/Start"
        - $ref: "#/components/parameters/End"
        - $ref: "#/components/parameters/Interval"
        - {name: set, in: query, required: true, schema: {type: string, enum: [storage]}}
      responses:
        "200": {$ref: "#/components/responses/Usage"}
        default: {$ref: "#/components/responses/Error"}

  /v1/locations:
    get:
      operationId: listLocations
      tags: [locations]
      summary: List locations
      security: [{token: [list-locations]}]
      responses:
        "200":
          description: One entry for each cluster of the account.
          content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Location"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/locations/default:
    get:
      operationId: getDefaultLocation
      tags: [locations]
      summary: Get the default location
      security: [{token: [get-default-location]}]
      responses:
        "200":
          description: The location of new basins that ask for none.
          content: {application/json: {schema: {$ref: "#/components/schemas/Location"}}}
        default: {$ref: "#/components/responses/Error"}
    put:
      operationId: setDefaultLocation
      tags: [locations]
      summary: Set the default location
      security: [{token: [set-default-location]}]
      description: Takes the name of one of the account's locations. Existing basins stay where they are.
      requestBody:
        required: true
        content: {application/json: {schema: {type: string}}}
      responses:
        "200":
          description: The location of new basins that ask for none.
          content: {application/json: {schema: {$ref: "#/components/schemas/Location"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/account:
    get:
      operationId: getAccount
      tags: [locations]
      summary: Describe the account's clusters, as this cluster sees them
      security: [{token: [account-metrics]}]
      description: Not in S2. The token's scope must cover all basins, streams and access tokens.
      responses:
        "200":
          description: The report.
          content: {application/json: {schema: {$ref: "#/components/schemas/Account"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: changeAccount
      tags: [locations]
      summary: Add, join, remove or promote a cluster, as `millrace location` does
      security: [{token: []}]
      description: |
        Not in S2. It is never forwarded, and needs a token with all permissions. A request with an `Origin` header
        gets 403.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/AccountChange"}}}
      responses:
        "200":
          description: The effects of the change, and whether it was applied.
          content: {application/json: {schema: {$ref: "#/components/schemas/AccountChangeResult"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/account/peer:
    post:
      operationId: callPeer
      tags: [locations]
      summary: Internal calls between the clusters of an account
      security: []
      description: Not in S2. Clusters authenticate with their own secrets. Clients get 401, whatever their token.
      responses:
        "200": {description: "A reply to another cluster, in an internal format."}
        default: {$ref: "#/components/responses/Error"}

  /v1/import:
    get:
      operationId: getImportSupport
      tags: [imports]
      summary: Ask whether the cluster accepts imports
      security: [{token: []}]
      responses:
        "200":
          description: A feature can be off until an upgrade is finalized. Requests that need it then get 501.
          content: {application/json: {schema: {$ref: "#/components/schemas/ImportSupport"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/imports:
    get:
      operationId: listImports
      tags: [imports]
      summary: List a basin's streams with their imports
      security: [{token: [list-streams]}]
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Prefix"
        - $ref: "#/components/parameters/StartAfter"
        - $ref: "#/components/parameters/Limit"
      responses:
        "200":
          description: One page, in byte order of the names.
          content: {application/json: {schema: {$ref: "#/components/schemas/StreamImportPage"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/basins/{basin}/import:
    parameters:
      - $ref: "#/components/parameters/Basin"
    get:
      operationId: getBasinImport
      tags: [imports]
      summary: Ask whether a basin is importing
      security: [{token: [get-basin-config]}]
      responses:
        "200":
          description: The current state.
          content: {application/json: {schema: {$ref: "#/components/schemas/BasinImport"}}}
        default: {$ref: "#/components/responses/Error"}
    put:
      operationId: setBasinImport
      tags: [imports]
      summary: Set whether a basin is importing
      security: [{token: [reconfigure-basin]}]
      description: The request changes nothing unless it has the current `revision`.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/BasinImport"}}}
      responses:
        "200":
          description: The current state.
          content: {application/json: {schema: {$ref: "#/components/schemas/BasinImport"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/import:
    parameters:
      - $ref: "#/components/parameters/BasinHeader"
      - $ref: "#/components/parameters/Stream"
    get:
      operationId: getImport
      tags: [imports]
      summary: Get a stream's import
      security: [{token: [list-streams]}]
      responses:
        "200": {$ref: "#/components/responses/StreamImport"}
        default: {$ref: "#/components/responses/Error"}
    put:
      operationId: beginImport
      tags: [imports]
      summary: Create a stream and begin its import
      security: [{token: [create-stream]}]
      description: An existing stream is returned unchanged if it has the same origin and cipher. Any other gets 409.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/BeginImportRequest"}}}
      responses:
        "200": {$ref: "#/components/responses/StreamImport"}
        "201": {$ref: "#/components/responses/StreamImport"}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: abandonImport
      tags: [imports]
      summary: Abandon an import and delete its stream
      security: [{token: [delete-stream, create-stream]}]
      description: Fails with 422 if the import has ended.
      parameters:
        - $ref: "#/components/parameters/ImportId"
      responses:
        "202": {description: The deletion continues in the background.}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/import/skip:
    post:
      operationId: skipImport
      tags: [imports]
      summary: Skip records that the source no longer has
      security: [{token: [create-stream, trim]}]
      description: Trims the records before `to`, whose `seq_num` is at most 2^63. If the tail is behind, it moves there.
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
        - $ref: "#/components/parameters/ImportId"
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/SkipImportRequest"}}}
      responses:
        "200": {$ref: "#/components/responses/StreamImport"}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/import/verified:
    post:
      operationId: markImportVerified
      tags: [imports]
      summary: Raise the import's `verified` sequence number
      security: [{token: [create-stream]}]
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
        - $ref: "#/components/parameters/ImportId"
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/VerifiedImportRequest"}}}
      responses:
        "200": {$ref: "#/components/responses/StreamImport"}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/import/end:
    post:
      operationId: endImport
      tags: [imports]
      summary: End an import and open the stream to all clients
      security: [{token: [create-stream]}]
      description: >-
        A fencing token or `durable.closed_at` also needs the `fence` permission, and `durable.expiry` needs
        `delete-stream`. A retention age or `delete_on_empty` needs `reconfigure-stream`, without which an omitted
        retention stays infinite.
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
        - $ref: "#/components/parameters/ImportId"
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/EndImportRequest"}}}
      responses:
        "200": {$ref: "#/components/responses/StreamImport"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/watched:
    get:
      operationId: listWatched
      tags: [streams]
      summary: List the streams of a watch or queue
      security: [{token: [read]}]
      description: Not in S2. Names are as in the watch's events. Follow the watch from the first page's position.
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
        - $ref: "#/components/parameters/Prefix"
        - $ref: "#/components/parameters/StartAfter"
        - $ref: "#/components/parameters/Limit"
        - name: state
          in: query
          description: Only for a queue. The streams are then in no particular order.
          schema: {type: string, enum: [ready, leased, delayed, parked]}
      responses:
        "200":
          description: One page, in byte order of the names. It can be empty although more follow.
          content:
            application/json:
              schema:
                oneOf:
                  - $ref: "#/components/schemas/WatchedPage"
                  - $ref: "#/components/schemas/QueuePage"
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/claim:
    post:
      operationId: claim
      tags: [queues]
      summary: Lease a stream and get its next records
      security: [{token: [read, append]}]
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
        - $ref: "#/components/parameters/Format"
        - $ref: "#/components/parameters/EncryptionKey"
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              properties:
                wait: {type: integer, minimum: 0, default: 20, description: "Seconds to wait for work, of which 55 are used at most."}
                lease_secs: {type: integer, minimum: 1, maximum: 3600, default: 30}
                count: {type: integer, minimum: 1, default: 1000, description: The most records in the job. Those of a failed job are retried one at a time.}
                worker:
                  type: string
                  description: A label of up to 64 bytes for the queue's list. The default is the token's ID, or without tokens the client's address.
                max_bytes:
                  type: integer
                  minimum: 0
                  description: >-
                    If the next job's records are larger, this claim gets 204 and the job waits for a claim without this
                    limit. It bounds what many concurrent claims can put on a slow link. The records still count as read.
                ack:
                  type: object
                  description: >-
                    Acknowledges the previous job in the same request. The claim then does not wait, so `wait` must be
                    absent or 0. Both 200 and 204 confirm the acknowledgement. After an error, send it with `ack`.
                  required: [lease, next]
                  properties:
                    lease: {type: string}
                    next: {type: integer, format: int64}
                    alarm_at: {$ref: "#/components/schemas/AlarmAt"}
      responses:
        "200":
          description: A job.
          content: {application/json: {schema: {$ref: "#/components/schemas/Job"}}}
        "204": {description: "No work has come. After a claim with `ack` or `max_bytes`, work may still be waiting."}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/ack:
    post:
      operationId: ack
      tags: [queues]
      summary: Commit a stream's position and end its lease
      description: If `next` is the committed position and the job had no due alarm, this counts as a failure, or gets 422 if it has `alarm_at`.
      security: [{token: [read, append]}]
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [lease, next]
              properties:
                lease: {type: string}
                next: {type: integer, format: int64, description: "From the committed position to the stream's tail."}
                alarm_at: {$ref: "#/components/schemas/AlarmAt"}
      responses:
        "204": {description: The position is durable.}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/extend:
    post:
      operationId: extend
      tags: [queues]
      summary: Renew a lease
      description: The lease then lasts at least `lease_secs`. It is never shortened.
      security: [{token: [read, append]}]
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [lease]
              properties:
                lease: {type: string}
                lease_secs: {type: integer, minimum: 1, maximum: 3600, default: 30}
      responses:
        "204": {description: The lease is renewed.}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/fail:
    post:
      operationId: fail
      tags: [queues]
      summary: End a lease and retry its stream later
      security: [{token: [read, append]}]
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [lease]
              properties:
                lease: {type: string}
                error: {type: string, description: "The first 200 bytes are kept. They are neither encrypted nor erased, so do not quote a record."}
                retry_secs: {type: integer, minimum: 0, maximum: 3600, description: "Replaces the delay, and still counts an attempt."}
      responses:
        "204": {description: The stream is delayed or parked.}
        default: {$ref: "#/components/responses/Error"}
  /v1/streams/{stream}/seek:
    post:
      operationId: seek
      tags: [queues]
      summary: Retry streams, or set their positions
      description: Every seek ends a delay or parking and resets the attempts, also one that only sets `alarm_at`.
      security: [{token: [read, reconfigure-stream]}]
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [streams]
              properties:
                streams:
                  type: array
                  maxItems: 256
                  items:
                    type: object
                    required: [stream]
                    properties:
                      stream: {$ref: "#/components/schemas/StreamName"}
                      next: {type: integer, format: int64, description: Omit it to keep the position.}
                      alarm_at: {$ref: "#/components/schemas/AlarmAt"}
                force: {type: boolean, default: false, description: Ends leases instead of refusing their streams.}
                expected:
                  type: object
                  description: |
                    Only with exactly one stream: its values in the queue's list. If the stream was deleted or its position
                    has changed since, nothing changes and the error is 409 `position_changed`.
                  required: [tag, next]
                  properties:
                    tag: {type: string}
                    next: {type: integer, format: int64}
      responses:
        "200":
          description: The streams that are unchanged.
          content: {application/json: {schema: {$ref: "#/components/schemas/SeekResponse"}}}
        default: {$ref: "#/components/responses/Error"}

  /v1/streams/{stream}/export:
    get:
      operationId: exportStream
      tags: [imports]
      summary: Get the Durable Streams state that a copy of the stream needs
      security: [{token: [read]}]
      description: Fails with 404 while the stream's creation or fork is unfinished.
      parameters:
        - $ref: "#/components/parameters/BasinHeader"
        - $ref: "#/components/parameters/Stream"
        - name: stream_seq
          in: query
          description: Flush the stream, and also report `stream_seq`. More than one flush per second can get 429.
          schema: {type: boolean}
      responses:
        "200":
          description: The state, without records.
          content: {application/json: {schema: {$ref: "#/components/schemas/StreamExport"}}}
        default: {$ref: "#/components/responses/Error"}

  /v1/cell:
    get:
      operationId: getCluster
      tags: [monitoring]
      summary: Describe the cluster, as the console shows it
      security: [{token: [account-metrics]}]
      description: |
        Not in S2. The token's scope must cover all basins, streams and access tokens. With authentication off, any
        client can read the report, including the nodes' cluster addresses.

        A node reuses its report for a second, and waits up to eight seconds for other nodes. If it has had no leader for
        `auth-grace`, it cannot check tokens and answers 503. Use `millrace cluster status` then.
      responses:
        "200":
          description: The report.
          content: {application/json: {schema: {$ref: "#/components/schemas/Cluster"}}}
        default: {$ref: "#/components/responses/Error"}
  /health:
    get:
      operationId: checkHealth
      tags: [monitoring]
      summary: Check that the node can serve requests
      security: []
      responses:
        "200": {$ref: "#/components/responses/Probe"}
        "503": {$ref: "#/components/responses/Probe"}
  /ping:
    get:
      operationId: ping
      tags: [monitoring]
      summary: The same as /health
      security: []
      responses:
        "200": {$ref: "#/components/responses/Probe"}
        "503": {$ref: "#/components/responses/Probe"}
  /readyz:
    get:
      operationId: checkReadiness
      tags: [monitoring]
      summary: Check that a load balancer should use this node, and list its conditions
      security: []
      responses:
        "200": {$ref: "#/components/responses/Probe"}
        "503": {$ref: "#/components/responses/Probe"}
  /livez:
    get:
      operationId: checkLiveness
      tags: [monitoring]
      summary: Check that the node does not need a restart
      security: []
      responses:
        "200": {$ref: "#/components/responses/Probe"}
        "503": {$ref: "#/components/responses/Probe"}
  /metrics:
    get:
      operationId: getMetrics
      tags: [monitoring]
      summary: Get the node's Prometheus metrics
      security: [{}, {token: [account-metrics]}]
      description: A token is required only with the `auth-metrics` setting.
      responses:
        "200":
          description: The Prometheus text format, or OpenMetrics if `accept` prefers it.
          content:
            text/plain: {schema: {type: string}}
            application/openmetrics-text: {schema: {type: string}}
        default: {$ref: "#/components/responses/Error"}
  /openapi.yaml:
    get:
      operationId: getOpenApi
      summary: Get this file
      security: []
      responses:
        "200":
          description: The description of this node's API.
          content: {application/yaml: {schema: {type: string}}}

components:
  securitySchemes:
    token:
      type: http
      scheme: bearer
      description: An access token, required if authentication is on. Each operation lists the permissions that it needs.
    readLink:
      type: apiKey
      in: query
      name: link
      description: Not in S2. With a read link, the `authorization` and `s2-basin` headers are ignored.

  parameters:
    Basin: {name: basin, in: path, required: true, schema: {$ref: "#/components/schemas/BasinName"}}
    Stream:
      name: stream
      in: path
      required: true
      description: Percent-encoded, including any slashes.
      schema: {$ref: "#/components/schemas/StreamName"}
    BasinHeader:
      name: s2-basin
      in: header
      required: true
      description: With the `basin-domain` setting, the host `BASIN.DOMAIN` can replace it. If both are given, they must agree.
      schema: {$ref: "#/components/schemas/BasinName"}
    Prefix: {name: prefix, in: query, description: List only names that begin with this., schema: {type: string}}
    StartAfter: {name: start_after, in: query, description: List only names that sort after this., schema: {type: string}}
    Limit:
      name: limit
      in: query
      description: The page size. The default and the maximum are 1,000.
      schema: {type: integer, minimum: 0}
    RequestToken:
      name: s2-request-token
      in: header
      description: An idempotency token of up to 36 bytes. A retry with the same token and configuration succeeds.
      schema: {type: string, maxLength: 36}
    Format:
      name: s2-format
      in: header
      description: How JSON holds the headers and bodies of records. With `raw`, reads replace invalid UTF-8 with U+FFFD.
      schema: {type: string, enum: [raw, base64], default: raw}
    EncryptionKey:
      name: s2-encryption-key
      in: header
      description: The key of an encrypted stream, in base64. An append gets `bad_header` if it is not the key of the stream's first records, or if the stream has no cipher.
      schema: {type: string}
    AutoCreateConfig:
      name: s2-stream-config
      in: header
      description: A `StreamConfig` as JSON, used if this request creates the stream automatically.
      schema: {type: string}
    Traceparent: {name: traceparent, in: header, description: The W3C trace context., schema: {type: string}}
    Importer:
      name: millrace-import
      in: header
      description: Not in S2. Gives access to a stream during its import, and needs the `create-stream` permission.
      schema: {$ref: "#/components/schemas/ImportId"}
    ImportId: {name: millrace-import, in: header, required: true, schema: {$ref: "#/components/schemas/ImportId"}}
    Start:
      name: start
      in: query
      required: true
      description: Unix time in seconds.
      schema: {type: integer, format: int64}
    End:
      name: end
      in: query
      required: true
      description: Unix time in seconds, at most 90 days after `start` and not in the future.
      schema: {type: integer, format: int64}
    Interval: {name: interval, in: query, schema: {$ref: "#/components/schemas/Interval"}}

  headers:
    OtherLocations:
      description: Not in S2. The account has other locations, where the revocation may not hold yet.
      schema: {type: string, enum: ["true"]}
    ProvisionResult:
      required: true
      description: What the request did. `created` always comes with the status 201.
      schema: {type: string, enum: [created, updated, noop]}

  responses:
    Error:
      description: The request failed. docs/reference/errors.md lists the codes, and says which are safe to retry.
      content: {application/json: {schema: {$ref: "#/components/schemas/ErrorBody"}}}
      headers:
        retry-after: {description: Seconds to wait before a retry., schema: {type: integer}}
        retry-after-ms: {description: The same in milliseconds., schema: {type: integer}}
    ConditionFailed:
      description: A condition does not hold, and nothing was applied.
      content: {application/json: {schema: {$ref: "#/components/schemas/ConditionFailed"}}}
    Basin:
      description: The basin.
      content: {application/json: {schema: {$ref: "#/components/schemas/BasinInfo"}}}
      headers: {s2-provision-result: {$ref: "#/components/headers/ProvisionResult"}}
    Stream:
      description: The stream.
      content: {application/json: {schema: {$ref: "#/components/schemas/StreamInfo"}}}
      headers: {s2-provision-result: {$ref: "#/components/headers/ProvisionResult"}}
    StreamImport:
      description: The stream and its import.
      content: {application/json: {schema: {$ref: "#/components/schemas/StreamImport"}}}
    Usage:
      description: The series of the requested set.
      content: {application/json: {schema: {$ref: "#/components/schemas/Usage"}}}
    Probe:
      description: The status is 200 if the check passes, and otherwise 503.
      content: {text/plain: {schema: {type: string}}}

  schemas:
    BasinName: {type: string, pattern: "^[a-z0-9][a-z0-9-]{6,46}[a-z0-9]$"}
    StreamName: {type: string, minLength: 1, maxLength: 512, description: Up to 512 bytes. Cannot be `.` or `..`.}
    AccessTokenId: {type: string, minLength: 1, maxLength: 96, description: Up to 96 bytes. Cannot be `.` or `..`.}
    ImportId: {type: string, pattern: "^[0-9a-fA-F]{32}$"}
    Cipher: {type: [string, "null"], enum: [aegis-256, aes-256-gcm, null], description: Null means no encryption.}
    ErrorBody:
      type: object
      required: [code, message]
      properties:
        code: {type: string}
        message: {type: string, description: "The wording may change, so match on `code`."}
        reason: {type: string, description: "Not in S2. Tells apart some errors that share a code; see docs/reference/errors.md."}
        location: {type: string, description: "Not in S2. Where an existing basin is, if its creation named a location."}

    BasinConfig:
      type: object
      properties:
        create_stream_on_append: {type: [boolean, "null"], description: An append creates a missing stream. Off by default.}
        create_stream_on_read: {type: [boolean, "null"], description: A read creates a missing stream. Off by default.}
        default_stream_config:
          oneOf: [{$ref: "#/components/schemas/StreamConfig"}, {type: "null"}]
          description: Defaults for new streams. Changes do not affect existing streams.
        stream_cipher: {$ref: "#/components/schemas/Cipher", description: Encrypts new streams.}
    CreateBasinRequest:
      type: object
      required: [basin]
      properties:
        basin: {$ref: "#/components/schemas/BasinName"}
        config: {$ref: "#/components/schemas/BasinConfig"}
        location: {type: string, description: "If omitted, a new basin gets the default location. It never changes."}
    EnsureBasinRequest:
      type: object
      properties:
        config: {$ref: "#/components/schemas/BasinConfig"}
        location: {type: string, description: "If omitted, a new basin gets the default location. It never changes."}
    BasinInfo:
      type: object
      required: [name, location, state, created_at, deleted_at]
      properties:
        name: {$ref: "#/components/schemas/BasinName"}
        location: {type: string}
        state: {type: string, enum: [active, deleting]}
        created_at: {type: string, format: date-time}
        deleted_at: {type: [string, "null"], format: date-time, description: Set while the basin is being deleted.}
    BasinPage:
      type: object
      required: [basins, has_more]
      properties:
        basins: {type: array, items: {$ref: "#/components/schemas/BasinInfo"}}
        has_more: {type: boolean}

    StreamConfig:
      type: object
      description: An unset field comes from the basin's `default_stream_config`, or else has the default given here.
      properties:
        storage_class:
          type: [string, "null"]
          minLength: 1
          maxLength: 64
          description: |
            Either `standard` or `express` (the default). Any other name is stored, and served like the default. A
            change takes effect once the stream has been idle and is used again.
        retention_policy: {oneOf: [{$ref: "#/components/schemas/RetentionPolicy"}, {type: "null"}]}
        timestamping: {oneOf: [{$ref: "#/components/schemas/Timestamping"}, {type: "null"}]}
        delete_on_empty: {oneOf: [{$ref: "#/components/schemas/DeleteOnEmpty"}, {type: "null"}]}
    RetentionPolicy:
      type: object
      description: Has exactly one field. The default is an age of 7 days. Changes apply to existing records.
      minProperties: 1
      maxProperties: 1
      properties:
        age:
          type: integer
          format: int64
          minimum: 1
          description: |
            Seconds to keep a record after its append. An expired record may stay readable for about 1/200 of this time,
            or up to a quarter of it if the age was set later on a stream with few writes.
        infinite: {type: object, description: An empty object. Keeps records until they are trimmed.}
    Timestamping:
      type: object
      properties:
        mode:
          type: [string, "null"]
          enum: [client-prefer, client-require, arrival, null]
          description: |
            The default, `client-prefer`, uses the client's timestamp if there is one. `client-require` rejects a record
            without one, and `arrival` ignores it.
        uncapped: {type: [boolean, "null"], description: Allows client timestamps in the future. Off by default.}
    DeleteOnEmpty:
      type: object
      properties:
        min_age_secs:
          type: integer
          format: int64
          description: |
            Deletes an idle stream that has been empty this long. The default, 0, turns this off. Changing the value
            restarts the timer. After a trim, the `reader-grace` setting can delay the deletion.
    CreateStreamRequest:
      type: object
      required: [stream]
      properties:
        stream: {$ref: "#/components/schemas/StreamName"}
        config: {$ref: "#/components/schemas/StreamConfig"}
        watch: {$ref: "#/components/schemas/Watch"}
        queue: {$ref: "#/components/schemas/Queue"}
    Watch:
      type: object
      description: |
        Not in S2. The server writes the state of all streams with this prefix into the stream. Creating one also needs
        `list-streams` and `check-tail` for the prefix.
      required: [prefix]
      properties:
        prefix: {type: string}
        strip_prefix: {type: string, description: The start of `prefix` that events leave out of names.}
    WatchedPage:
      type: object
      required: [epoch, next_seq_num, next_offset, streams, next_start_after]
      properties:
        epoch: {type: string}
        next_seq_num: {type: integer, format: int64, description: The watch reports all later changes from here on.}
        next_offset: {type: string, description: The same position for a Durable Streams reader.}
        next_start_after: {type: [string, "null"], description: Null on the last page.}
        streams:
          type: array
          items:
            type: object
            required: [stream, tag, tail, offset, closed, deleted]
            properties:
              stream: {$ref: "#/components/schemas/StreamName"}
              tag: {type: string}
              tail: {type: integer, format: int64}
              offset: {type: string}
              closed: {type: boolean}
              deleted: {type: boolean}
    Queue:
      type: object
      description: |
        Not in S2. Workers claim the new records of all streams with this prefix. Creating one also needs `list-streams`
        and `check-tail` for the prefix.
      required: [prefix]
      properties:
        prefix: {type: string}
        suffix: {type: string, description: Up to 64 bytes. Only names that also end with it are delivered.}
        max_attempts: {type: integer, minimum: 1, default: 20, description: Failures without progress that park a stream.}
    AlarmAt:
      type: integer
      format: int64
      description: |
        Asks for a job at this time, in milliseconds since 1970 and at most 366 days ahead. A time less than a second
        ahead is raised to that. If the stream has an earlier alarm, that stays instead.
    Job:
      type: object
      required: [stream, tag, records, next, lease, attempt, skipped, closed]
      properties:
        stream: {$ref: "#/components/schemas/StreamName"}
        tag: {type: string, description: "With the name and a sequence number, it identifies a record, also after a deletion or a restore."}
        records: {type: array, description: Without commands. It can be empty., items: {$ref: "#/components/schemas/SequencedRecord"}}
        next: {type: integer, format: int64, description: The position that acknowledges the whole job.}
        lease: {type: string}
        attempt: {type: integer, minimum: 1}
        skipped: {type: integer, format: int64, description: "Records, other than commands, that were removed before their delivery."}
        closed: {type: boolean, description: The job reaches the stream's close.}
        now: {type: integer, format: int64, description: "The cluster's time at the claim, in milliseconds since 1970. Absent until an upgrade is finalized."}
        alarm_at: {type: integer, format: int64, description: "The stream's alarm. If it is at or before `now`, acknowledging this job consumes it."}
    SeekResponse:
      type: object
      required: [refused]
      properties:
        refused:
          type: array
          items:
            type: object
            required: [stream, reason]
            properties:
              stream: {$ref: "#/components/schemas/StreamName"}
              reason: {type: string, enum: [not_found, leased, beyond_tail]}
    QueuePage:
      type: object
      required: [counts, skipped, oldest_wait_secs, streams, next_start_after]
      properties:
        counts:
          type: object
          description: Of the whole queue.
          required: [ready, leased, delayed, parked]
          properties:
            ready: {type: integer, format: int64}
            leased: {type: integer, format: int64}
            delayed: {type: integer, format: int64}
            parked: {type: integer, format: int64}
        skipped: {type: integer, format: int64, description: "Records that were removed before they were handled, since the queue's creation."}
        oldest_wait_secs: {type: integer, format: int64, description: How long the oldest work has waited for a worker; 0 if none waits.}
        next_start_after: {type: [string, "null"], description: Null on the last page.}
        streams:
          type: array
          items:
            type: object
            required: [stream, tag, next, tail, state, attempts, error]
            properties:
              stream: {$ref: "#/components/schemas/StreamName"}
              tag: {type: string, description: Distinguishes the stream from earlier ones of its name.}
              next: {type: integer, format: int64, description: The committed position.}
              tail: {type: integer, format: int64}
              state:
                type: string
                description: A stream whose lease or delay is over or whose alarm is due is ready.
                enum: [idle, ready, leased, delayed, parked]
              attempts: {type: integer, description: Failures since the last progress.}
              error: {type: [string, "null"]}
              worker: {type: string, description: The label of the latest lease since the last progress.}
              since: {type: integer, format: int64, description: "The start of the state, in milliseconds since 1970."}
              until: {type: integer, format: int64, description: The end of a lease or delay.}
              alarm_at: {type: integer, format: int64}
    StreamInfo:
      type: object
      required: [name, cipher, created_at, deleted_at]
      properties:
        name: {$ref: "#/components/schemas/StreamName"}
        cipher: {$ref: "#/components/schemas/Cipher"}
        created_at: {type: string, format: date-time}
        deleted_at: {type: [string, "null"], format: date-time, description: Set while the stream is being deleted.}
        content_type: {type: string, description: Present if the Durable Streams protocol created the stream.}
        ttl_secs: {type: integer, format: int64, description: The stream is deleted after this long without use.}
        expires_at:
          type: string
          format: date-time
          description: When the stream is deleted. With `ttl_secs`, only the earliest possible time.
        forked_from: {type: string, description: "The source of a fork, if it is within the token's scope."}
        tag: {type: string, description: Only in lists. Distinguishes the stream from earlier ones of its name.}
        watch: {$ref: "#/components/schemas/Watch"}
        queue: {$ref: "#/components/schemas/Queue"}
        summary: {$ref: "#/components/schemas/StreamSummary"}
    StreamSummary:
      type: object
      description: |
        Present in lists with `summary=true`, unless the token lacks `check-tail`, the stream is being deleted or
        imported, or the node that owns it does not answer within 2 seconds.
      required: [records, bytes, tail, closed, storage_class]
      properties:
        records: {type: integer, format: int64, description: "Records still stored, including commands."}
        bytes:
          type: [integer, "null"]
          format: int64
          description: The approximate stored size. Null if the token lacks `stream-metrics`.
        tail: {$ref: "#/components/schemas/Position"}
        closed: {type: boolean}
        storage_class: {type: string, enum: [standard, express], description: The class in effect.}
        queues: {type: array, description: The queues that deliver it and that the token may list. Absent if there are none., items: {$ref: "#/components/schemas/StreamName"}}
    StreamPage:
      type: object
      required: [streams, has_more]
      properties:
        streams: {type: array, items: {$ref: "#/components/schemas/StreamInfo"}}
        has_more: {type: boolean}

    Position:
      type: object
      description: Timestamps that the server assigns are milliseconds since the Unix epoch.
      required: [seq_num, timestamp]
      properties:
        seq_num: {type: integer, format: int64}
        timestamp: {type: integer, format: int64}
    Tail:
      type: object
      required: [tail]
      properties:
        tail: {$ref: "#/components/schemas/Position", description: The next sequence number and the last timestamp.}
    RecordHeader: {type: array, items: {type: string}, minItems: 2, maxItems: 2, description: A name and a value.}
    AppendRecord:
      type: object
      description: A record whose only header has an empty name is a command. The value is `fence`, `trim` or `close`.
      properties:
        timestamp: {type: integer, format: int64}
        headers: {type: array, items: {$ref: "#/components/schemas/RecordHeader"}}
        body: {type: string}
    AppendInput:
      type: object
      required: [records]
      properties:
        records:
          type: array
          items: {$ref: "#/components/schemas/AppendRecord"}
          minItems: 1
          maxItems: 1000
          description: Their metered size is at most 1 MiB in total.
        match_seq_num:
          type: integer
          format: int64
          description: Append only if the first record gets this sequence number.
        fencing_token: {type: string, maxLength: 36, description: Append only if the stream has this token.}
    AppendAck:
      type: object
      required: [start, end, tail]
      properties:
        start: {$ref: "#/components/schemas/Position", description: The first record of the batch.}
        end:
          $ref: "#/components/schemas/Position"
          description: The sequence number after the batch, and its last timestamp.
        tail: {$ref: "#/components/schemas/Position"}
    ConditionFailed:
      type: object
      description: Has exactly one field.
      minProperties: 1
      maxProperties: 1
      properties:
        seq_num_mismatch: {type: integer, format: int64, description: The next sequence number.}
        fencing_token_mismatch: {type: string, description: The stream's fencing token.}
    SequencedRecord:
      type: object
      description: Empty headers and bodies are omitted.
      required: [seq_num, timestamp]
      properties:
        seq_num: {type: integer, format: int64}
        timestamp: {type: integer, format: int64}
        headers: {type: array, items: {$ref: "#/components/schemas/RecordHeader"}}
        body: {type: string}
    ReadBatch:
      type: object
      required: [records]
      properties:
        records: {type: array, items: {$ref: "#/components/schemas/SequencedRecord"}}
        tail: {$ref: "#/components/schemas/Position", description: Present if the batch reaches the tail.}
    ReadLinkRequest:
      type: object
      description: Give at most one field. By default, the link expires in an hour.
      properties:
        expires_in_secs: {type: integer, format: int64}
        expires_at: {type: string, format: date-time}
      additionalProperties: false
    ReadLink:
      type: object
      required: [path, url, durable_path, durable_url, expires_at]
      properties:
        path: {type: string, description: "The path and query, which are valid on every node."}
        url: {type: [string, "null"], description: The path on the host that was asked. Null if the request named no host.}
        durable_path: {type: string, description: The same link for Durable Streams clients.}
        durable_url: {type: [string, "null"]}
        expires_at:
          type: string
          format: date-time
          description: The requested time, or the token's expiry if that is earlier.

    Scope:
      type: object
      description: |
        A token has the permissions of `op_groups` and `ops` together, for the names that the other fields match. An
        omitted field allows nothing.
      properties:
        basins: {$ref: "#/components/schemas/NameMatch"}
        streams: {$ref: "#/components/schemas/NameMatch"}
        access_tokens: {$ref: "#/components/schemas/NameMatch"}
        op_groups: {$ref: "#/components/schemas/PermissionGroups"}
        ops: {type: array, items: {$ref: "#/components/schemas/Permission"}}
    NameMatch:
      type: object
      description: Has exactly one field.
      minProperties: 1
      maxProperties: 1
      properties:
        exact: {type: string, description: The empty string matches no name.}
        prefix: {type: string, description: The empty string matches every name.}
    PermissionGroups:
      type: object
      properties:
        account: {$ref: "#/components/schemas/ReadWrite"}
        basin: {$ref: "#/components/schemas/ReadWrite"}
        stream: {$ref: "#/components/schemas/ReadWrite"}
    ReadWrite:
      type: object
      properties:
        read: {type: boolean}
        write: {type: boolean}
    Permission:
      type: string
      enum: [list-basins, create-basin, delete-basin, reconfigure-basin, get-basin-config, issue-access-token,
        revoke-access-token, list-access-tokens, list-streams, create-stream, delete-stream, get-stream-config,
        reconfigure-stream, check-tail, append, read, trim, fence, account-metrics, basin-metrics, stream-metrics,
        list-locations, get-default-location, set-default-location]
    IssueAccessTokenRequest:
      type: object
      required: [id, scope]
      properties:
        id: {$ref: "#/components/schemas/AccessTokenId"}
        scope: {$ref: "#/components/schemas/Scope"}
        expires_at: {type: string, format: date-time, description: Defaults to the expiry of the issuing token.}
        auto_prefix_streams:
          type: boolean
          description: Adds the scope's stream prefix to the names in this token's requests, and removes it from lists.
    IssuedAccessToken:
      type: object
      required: [access_token]
      properties:
        access_token: {type: string}
    RevokedAccessTokens:
      type: object
      required: [revoked]
      properties:
        revoked: {type: integer, format: int64}
        pending: {type: boolean, description: "True with status 202, and otherwise absent."}
    AccessTokenInfo:
      type: object
      required: [id, scope, expires_at, auto_prefix_streams]
      properties:
        id: {$ref: "#/components/schemas/AccessTokenId"}
        scope: {$ref: "#/components/schemas/Scope"}
        expires_at: {type: [string, "null"], format: date-time}
        auto_prefix_streams: {type: boolean}
        issuers:
          type: array
          items: {$ref: "#/components/schemas/AccessTokenId"}
          description: |
            Not in S2. The token's issuer, then that token's issuer, and so on. Only IDs in the caller's scope are
            listed, and an empty list is omitted.
    AccessTokenPage:
      type: object
      required: [access_tokens, has_more]
      properties:
        access_tokens: {type: array, items: {$ref: "#/components/schemas/AccessTokenInfo"}}
        has_more: {type: boolean}

    Interval: {type: string, enum: [minute, hour, day]}
    Usage:
      type: object
      required: [values]
      properties:
        values: {type: array, items: {$ref: "#/components/schemas/UsageMetric"}}
    UsageMetric:
      type: object
      description: Has exactly one field.
      minProperties: 1
      maxProperties: 1
      properties:
        accumulation: {$ref: "#/components/schemas/UsageSeries", description: Sums over intervals.}
        gauge: {$ref: "#/components/schemas/UsageSeries", description: Values at points in time.}
        label: {$ref: "#/components/schemas/UsageLabel"}
    UsageSeries:
      type: object
      required: [name, unit, values]
      properties:
        name: {type: string}
        unit: {type: string, enum: [bytes, operations]}
        interval: {$ref: "#/components/schemas/Interval", description: Present in an accumulation.}
        values:
          type: array
          items: {type: array, items: {type: integer, format: int64}, minItems: 2, maxItems: 2}
          description: Pairs of a Unix time in seconds and a value.
    UsageLabel:
      type: object
      required: [name, values]
      properties:
        name: {type: string}
        values: {type: array, items: {type: string}}
    Location:
      type: object
      required: [name, is_private, storage_classes, default_storage_class]
      properties:
        name: {type: string}
        is_private: {type: boolean}
        storage_classes: {type: array, items: {type: string}}
        default_storage_class: {type: string}
    Account:
      type: object
      required: [location, problem, basin_domain, locations]
      properties:
        location: {type: string, description: The cluster that answers.}
        problem: {type: [string, "null"], description: Why this cluster does not follow its account.}
        basin_domain: {type: [string, "null"]}
        locations:
          type: array
          description: Empty if this cluster has joined no other.
          items: {$ref: "#/components/schemas/LocationStatus"}
    LocationStatus:
      type: object
      required: [name, url, role, is_default, revision, problem, basins]
      properties:
        name: {type: string}
        url: {type: string}
        role: {type: string, enum: [home, member, invited]}
        is_default: {type: boolean}
        revision:
          type: [integer, "null"]
          format: int64
          description: The last change of the account that it has applied. Null if it does not answer.
        problem: {type: [string, "null"]}
        basins: {type: array, items: {$ref: "#/components/schemas/BasinName"}}
    AccountChange:
      type: object
      required: [action]
      properties:
        action:
          type: string
          enum: [add, join, remove, leave, promote]
          description: Send `add` and `remove` to the home. The others apply to the cluster that receives them.
        confirm: {type: boolean, description: "Without it, an action that has effects only reports them."}
        location: {type: string, description: Required for `add` and `remove`.}
        url: {type: string, description: Required for `add`. The URL at which the other clusters reach the new one.}
        home_url: {type: [string, "null"], description: Required for the first `add`. The home's own URL.}
        plain: {type: boolean, description: "Lets `add` accept `http://` for hosts other than this machine."}
        code: {type: string, description: Required for `join`. The secret that `add` returned.}
    AccountChangeResult:
      type: object
      required: [applied, effects, warnings]
      properties:
        applied: {type: boolean, description: False if the effects need `confirm`.}
        effects: {type: array, items: {$ref: "#/components/schemas/AccountChangeEffect"}}
        warnings: {type: array, items: {type: string}, description: Steps that remain to be done.}
        code: {type: string, description: "After `add`, a secret with which one cluster can join within a day."}
    AccountChangeEffect:
      type: object
      required: [kind, description, count, names]
      properties:
        kind: {type: string, examples: [tokens_lost, names_freed]}
        description: {type: string}
        count: {type: integer, format: int64}
        names: {type: array, items: {type: string}, description: "Up to 1,000 of the tokens, basins or locations."}

    ImportSupport:
      type: object
      required: [imports_enabled]
      properties:
        imports_enabled: {type: boolean}
        durable_streams_enabled: {type: boolean, description: "Whether closing, exports and `durable` are supported."}
        watches_enabled: {type: boolean}
        queues_enabled: {type: boolean}
        alarms_enabled: {type: boolean, description: Whether queues have alarms and suffixes.}
    BasinImport:
      type: object
      required: [importing, revision]
      properties:
        importing:
          type: boolean
          description: While true, only imports create streams, and requests for missing streams get 502 `hot_server`.
        revision: {type: integer, format: int64, description: How often `importing` has changed.}
    BeginImportRequest:
      type: object
      required: [origin, start]
      properties:
        origin: {type: string, minLength: 1, maxLength: 256, description: "Identifies the source, in up to 256 bytes."}
        start: {$ref: "#/components/schemas/Position", description: The new stream's tail. Its `seq_num` is at most 2^63.}
        cipher:
          $ref: "#/components/schemas/Cipher"
          description: The default is no encryption. If it differs from the basin's, the token needs `reconfigure-basin`.
        json:
          type: boolean
          description: Accept only JSON values as records. Required to end with the type `application/json`.
        config: {$ref: "#/components/schemas/StreamConfig", description: Only its storage class applies.}
    SkipImportRequest:
      type: object
      required: [to]
      properties:
        to: {$ref: "#/components/schemas/Position"}
    VerifiedImportRequest:
      type: object
      required: [verified]
      properties:
        verified: {type: integer, format: int64}
    EndImportRequest:
      type: object
      required: [tail, fencing_token]
      properties:
        tail: {$ref: "#/components/schemas/Position", description: Must equal the stream's tail.}
        fencing_token: {type: string, description: Empty if the source has none.}
        config: {$ref: "#/components/schemas/StreamConfig", description: The basin's defaults are ignored.}
        durable: {$ref: "#/components/schemas/StreamExport", description: The source's export.}
    ImportInfo:
      type: object
      required: [id, origin, verified, ended_at]
      properties:
        id: {$ref: "#/components/schemas/ImportId"}
        origin: {type: string}
        json: {type: boolean}
        verified:
          type: integer
          format: int64
          description: The importer has compared all earlier records with the source.
        ended_at: {type: [integer, "null"], format: int64, description: The tail at which the import ended.}
    StreamImport:
      type: object
      required: [name, cipher, deleting, tail, import]
      properties:
        name: {$ref: "#/components/schemas/StreamName"}
        cipher: {$ref: "#/components/schemas/Cipher"}
        deleting: {type: boolean}
        tail:
          oneOf: [{$ref: "#/components/schemas/Position"}, {type: "null"}]
          description: Null while the stream is in use.
        import:
          oneOf: [{$ref: "#/components/schemas/ImportInfo"}, {type: "null"}]
          description: Null if the stream was not created by an import.
    StreamImportPage:
      type: object
      required: [streams, has_more]
      properties:
        streams: {type: array, items: {$ref: "#/components/schemas/StreamImport"}}
        has_more: {type: boolean}
    StreamExport:
      type: object
      required: [content_type, expiry, tags, fork, closed_at, stream_seq]
      properties:
        content_type: {type: string}
        expiry: {oneOf: [{$ref: "#/components/schemas/StreamExpiry"}, {type: "null"}]}
        tags: {$ref: "#/components/schemas/OffsetTags"}
        fork: {oneOf: [{$ref: "#/components/schemas/Fork"}, {type: "null"}]}
        closed_at: {type: [integer, "null"], format: int64, description: The sequence number of the `close` command.}
        stream_seq: {type: [string, "null"], description: "The last `Stream-Seq`, in base64."}
    StreamExpiry:
      type: object
      description: Has exactly one field.
      minProperties: 1
      maxProperties: 1
      properties:
        ttl_secs: {type: integer, format: int64}
        at_ms: {type: integer, format: int64}
    OffsetTags:
      type: object
      description: An offset contains a tag that identifies its stream. A fork inherits the tags of its sources.
      required: [own, inherited]
      properties:
        own: {type: integer, format: int64}
        inherited: {type: array, items: {$ref: "#/components/schemas/InheritedTag"}}
    InheritedTag:
      type: object
      required: [tag, through]
      properties:
        tag: {type: integer, format: int64}
        through: {type: integer, format: int64, description: The last position with this tag.}
    Fork:
      type: object
      description: The request that created the fork.
      required: [source, offset, sub_offset]
      properties:
        source: {$ref: "#/components/schemas/StreamName"}
        offset: {type: [integer, "null"], format: int64}
        sub_offset: {type: integer, format: int64}

    Cluster:
      type: object
      required: [at, cluster, verdict, reasons, conditions, nodes, zones, channels, moves, traffic, top_streams,
        backups, incomplete]
      properties:
        at: {type: string, format: date-time}
        cluster: {type: [string, "null"], description: The cluster's name. Null on a standalone node.}
        verdict: {type: string, enum: [healthy, degraded, no leader]}
        reasons: {type: array, items: {type: string}}
        conditions: {type: array, items: {$ref: "#/components/schemas/Condition"}}
        nodes: {type: array, items: {$ref: "#/components/schemas/Node"}}
        zones: {type: array, items: {$ref: "#/components/schemas/ReplicaStore"}}
        channels: {type: array, items: {$ref: "#/components/schemas/Channel"}}
        moves:
          type: array
          items: {$ref: "#/components/schemas/StreamMove"}
          description: The last 20 streams that the current leader moved, newest first.
        traffic: {$ref: "#/components/schemas/Traffic"}
        top_streams:
          type: array
          items: {$ref: "#/components/schemas/Traffic"}
          description: The ten busiest streams by each of the three rates. Their rates are lower bounds.
        backups:
          oneOf: [{$ref: "#/components/schemas/BackupSchedule"}, {type: "null"}]
          description: Null if the answering node has no backup schedule.
        incomplete: {type: array, items: {type: string}, description: "What is missing from the report, and why."}
    Condition:
      type: object
      required: [name, node, why, remedy, degrades]
      properties:
        name: {type: string}
        node: {type: [string, "null"], description: Null if the condition concerns the whole cluster or a cache.}
        why: {type: string}
        remedy: {type: string}
        degrades: {type: boolean, description: Whether the cluster is unhealthy while the condition lasts.}
    Node:
      type: object
      description: Unknown figures are null.
      required: [node, zone, role, leader, state, address, channels, bytes_per_second, lag, heartbeat_age_ms]
      properties:
        node: {type: string}
        zone: {type: string, description: The availability zone. May be empty.}
        role: {type: string, enum: [voter, learner, worker, frontend, removed]}
        leader: {type: boolean}
        state: {type: string, enum: [alive, draining, joining, silent, expired, removed, unknown]}
        address: {type: string, description: The cluster address. Empty on a standalone node.}
        channels: {type: integer, format: int64}
        bytes_per_second: {type: [integer, "null"], format: int64}
        lag: {type: [integer, "null"], format: int64, description: Entries of the metadata log that it lacks.}
        heartbeat_age_ms: {type: [integer, "null"], format: int64}
    ReplicaStore:
      type: object
      description: One of the three Express replica stores, as the leader sees it.
      required: [zone, store, state, why]
      properties:
        zone: {type: integer, description: Its position in the `express` setting.}
        store: {type: string}
        state: {type: string, enum: [ok, dark, blank, foreign, unknown], description: A `dark` store does not answer.}
        why: {type: string}
    Channel:
      type: object
      required: [channel, class, owner, state, open_streams, bytes_per_second]
      properties:
        channel: {type: integer, format: int64}
        class: {type: string, enum: [standard, express]}
        owner: {type: [string, "null"]}
        state: {type: string, enum: [active, spare, closing, recovering, unowned]}
        open_streams: {type: integer, format: int64}
        bytes_per_second: {type: [integer, "null"], format: int64}
    StreamMove:
      type: object
      description: A move from one channel to another. The names are empty if the stream has since been deleted.
      required: [at, basin, stream, from, to, why, paused_ms]
      properties:
        at: {type: string, format: date-time}
        basin: {type: string}
        stream: {type: string}
        from: {type: integer, format: int64}
        to: {type: integer, format: int64}
        why: {type: string}
        paused_ms: {type: number, description: How long appends were paused.}
    Traffic:
      type: object
      description: The names are present only in `top_streams`.
      required: [append_bytes_per_second, read_bytes_per_second, requests_per_second]
      properties:
        basin: {type: string}
        stream: {type: string}
        append_bytes_per_second: {type: number}
        read_bytes_per_second: {type: number}
        requests_per_second: {type: number}
    BackupSchedule:
      type: object
      required: [target, every_secs, keep_secs, recent, error]
      properties:
        target: {type: string}
        every_secs: {type: integer, format: int64}
        keep_secs: {type: integer, format: int64}
        recent:
          type: [array, "null"]
          items: {$ref: "#/components/schemas/Backup"}
          description: |
            The last ten backups, or null until the target has been listed. A request refreshes the list in the
            background, at most once a minute or once per `backup-every`.
        error: {type: [string, "null"], description: Why the last listing failed or was incomplete.}
    Backup:
      type: object
      required: [id, began_at, took_ms, basins, streams, bytes]
      properties:
        id: {type: string}
        began_at: {type: string, format: date-time}
        took_ms: {type: integer, format: int64}
        basins: {type: integer, format: int64}
        streams: {type: integer, format: int64}
        bytes: {type: integer, format: int64}
