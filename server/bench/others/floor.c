// The least that a server can do for a durable append: receive it, write and sync a block that is there already, answer.
// It parses nothing and could give nothing back.
//
//   floor PORT REQUEST_BYTES ANSWER
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { BLOCK = 4096, BUFFER = 256 << 10, LOG = 32 << 20 };

static _Alignas(BLOCK) char received[BUFFER];
static char answers[BUFFER];

static long must(long result, const char *what) {
  if (result < 0) err(1, "%s", what);
  return result;
}

int main(int count, char **arguments) {
  if (count != 4) errx(2, "usage: floor PORT REQUEST_BYTES ANSWER");
  long request = atol(arguments[2]), answer = strlen(arguments[3]);
  if (answer == 0 || request < 2 * answer) errx(2, "a request is at least twice as long as its answer");
  for (long at = 0; at < BUFFER; at++) answers[at] = arguments[3][at % answer];

  int log = must(open("records", O_CREAT | O_WRONLY | O_DIRECT, 0600), "open");
  for (long at = 0; at < LOG + BUFFER; at += BUFFER) must(pwrite(log, received, BUFFER, at), "write");
  must(fsync(log), "sync");

  struct sockaddr_in address = {AF_INET, htons(atoi(arguments[1])), {htonl(INADDR_LOOPBACK)}};
  int listener = must(socket(AF_INET, SOCK_STREAM, 0), "socket");
  must(setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)), "nodelay");
  must(bind(listener, (struct sockaddr *)&address, sizeof address), "bind");
  must(listen(listener, 8), "listen");
  for (long at = 0;;) {
    int client = must(accept(listener, NULL, NULL), "accept");
    for (long bytes, unanswered = 0; (bytes = read(client, received, BUFFER)) > 0; unanswered %= request) {
      at = (at + must(pwrite(log, received, (bytes + BLOCK - 1) / BLOCK * BLOCK, at), "write")) % LOG;
      must(fdatasync(log), "sync");
      unanswered += bytes;
      must(write(client, answers, unanswered / request * answer), "answer");
    }
    close(client);
  }
}
