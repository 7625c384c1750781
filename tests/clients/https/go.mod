module lictor.test/https

go 1.27
