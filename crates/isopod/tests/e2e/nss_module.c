// An NSS module that knows two hosts, and records each program that loads it. ADDRESS and LOADERS are macros.
#include <arpa/inet.h>
#include <netdb.h>
#include <nss.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

__attribute__((constructor)) static void record_loader(void) {
    char program[4096] = {0};
    FILE *file = fopen(LOADERS, "a");
    if (file && readlink("/proc/self/exe", program, sizeof program - 1) > 0) fprintf(file, "%s\n", program);
    if (file) fclose(file);
}

enum nss_status _nss_site_gethostbyname2_r(const char *name, int family, struct hostent *host, char *buffer,
                                           size_t size, int *error, int *host_error) {
    static struct in_addr address;
    static char *addresses[] = {(char *)&address, NULL}, *aliases[] = {NULL};
    if (family != AF_INET || (strcmp(name, "server.local") && strcmp(name, "guest"))) {
        *host_error = HOST_NOT_FOUND;
        return NSS_STATUS_NOTFOUND;
    }
    inet_pton(AF_INET, ADDRESS, &address);
    *host = (struct hostent){(char *)name, aliases, AF_INET, sizeof address, addresses};
    return NSS_STATUS_SUCCESS;
}
