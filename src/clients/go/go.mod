module example.com/quorate

go 1.19
