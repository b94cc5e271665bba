app: src/app.c
	$(CC) -O2 -DVERSION=\"$(VERSION)\" -o $@ $< -ljansson

install: app
	install -D -s app $(DESTDIR)/usr/local/bin/app
	ln $(DESTDIR)/usr/local/bin/app $(DESTDIR)/usr/local/bin/app-check
	ln -s app $(DESTDIR)/usr/local/bin/app-server
